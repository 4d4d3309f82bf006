// Send forms in the background, so that an error leaves the page and what the user has typed in place.

import { NO_SERVER, clearError, findField, readMessage, showError } from "./errors.js";

/** Send a form, and return whether the browser then leaves the page. */
async function send(form, button) {
  const body = new URLSearchParams(new FormData(form, button));
  // A form with `data-refresh` changes only the polled part of the page that this attribute selects.
  const redirect = form.dataset.refresh ? "manual" : "follow";
  const response = await fetch(form.action, { method: "POST", body, redirect, headers: { "HX-Request": "true" } });
  if (response.type === "opaqueredirect") {
    form.dispatchEvent(new Event("sent"));
    const part = document.querySelector(form.dataset.refresh);
    htmx.ajax("GET", part.getAttribute("hx-get"), { source: part }).catch(() => {}); // Polling catches up.
  } else if (response.ok) {
    form.dispatchEvent(new Event("sent"));
    location.assign(response.url);
    return true;
  } else {
    form.inert = false;
    const anchor = findField(form, response.headers.get("X-Field")) ?? document.getElementById(button.id) ?? button;
    showError(anchor, readMessage(await response.text()));
    anchor.focus();
  }
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (event.defaultPrevented || form.method !== "post" || form.target) return;
  event.preventDefault();
  if (form.ariaBusy) return; // A double click must not queue a training twice.
  const button = event.submitter ?? form.querySelector("button");
  form.ariaBusy = "true";
  clearError();
  // Such a form sends the values that it was loaded with. An edit after the save would conflict with the save.
  form.inert = Boolean(form.querySelector("[type=hidden][name^=was]"));
  let isLeaving = false;
  try {
    isLeaving = await send(form, button);
  } catch {
    showError(button, NO_SERVER);
  } finally {
    form.ariaBusy = null;
    form.inert &&= Boolean(isLeaving);
  }
});

// After Back, a stored copy of the page would still have the values from before its save.
addEventListener("pageshow", ({ persisted }) => persisted && document.querySelector("form[inert]") && location.reload());
