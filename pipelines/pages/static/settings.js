// The Settings page: mark edited fields, and allow saving only once the server has previewed those edits.

import { NO_SERVER, clearError, findField, readMessage, showError } from "./errors.js";

const form = document.querySelector("#settings-form");
const [bar, effects, save, time] = ["save-bar", "effects", "save", "daily-time"].map((id) => document.getElementById(id));
const cron = form.elements["nightly.cron"];

function showDailyTime() {
  const [, minute, hour] = cron.value.trim().match(/^(\d+) (\d+) \* \* \*$/) ?? [];
  time.value = hour ? `${hour.padStart(2, "0")}:${minute.padStart(2, "0")}` : "";
}

function previewEdits({ target }) {
  if (target === time && time.value) cron.value = `${time.value.split(":").map(Number).reverse().join(" ")} * * *`;
  else if (time && target !== time) showDailyTime();
  for (const field of form.querySelectorAll("[id^=key-]")) {
    field.closest(".setting").classList.toggle("edited", field.value !== form.elements[`was:${field.name}`].value);
  }
  bar.hidden = !form.querySelector(".edited");
  save.disabled = true;
  clearError();
  document.querySelector(".saved")?.remove();
  effects.textContent = "Checking…";
  htmx.trigger(effects, "htmx:abort"); // The preview of earlier values must not enable the button.
  htmx.trigger(effects, "edited");
}

effects.addEventListener("htmx:afterRequest", (event) => {
  event.stopPropagation();
  const { xhr, successful } = event.detail;
  save.disabled = !successful;
  if (successful || !xhr.status) return;
  effects.textContent = readMessage(xhr.responseText);
  const field = findField(form, xhr.getResponseHeader("X-Field"));
  if (field) showError(field, effects.textContent);
});
effects.addEventListener("htmx:sendError", () => (effects.textContent = NO_SERVER));

form.addEventListener("input", previewEdits);
form.addEventListener("reset", (event) => setTimeout(previewEdits, 0, event)); // The values are reset after the event.
form.addEventListener("sent", () => (bar.hidden = true));
addEventListener("beforeunload", (event) => {
  if (!bar.hidden) event.preventDefault();
});
if (time) showDailyTime();

// A reload must not report the earlier save again.
const address = new URL(location);
address.searchParams.delete("saved");
history.replaceState(null, "", address);

// On a phone, the current section can lie beyond the edge of the screen.
const section = document.querySelector(".settings-page nav [aria-current]");
section?.parentElement.scrollTo(section.offsetLeft - innerWidth / 3, 0);
