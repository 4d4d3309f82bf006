// Show a request's error next to the field or the button that caused it.

export const NO_SERVER = "The server is not responding. Is `nextscale up` still running?";

const READING_MS = 12000; // Polling keeps an error for this long. Its cause may have passed by then.

let shown; // The element with the error, the message, and the time until which polling keeps it.

/** Extract the message from the HTML fragment that the server sends for an error. */
export function readMessage(html) {
  return new DOMParser().parseFromString(html, "text/html").body.textContent.trim();
}

/** Return the control of a form that an error's `X-Field` header names, if the user can see it. */
export function findField(form, header) {
  const field = form?.elements.namedItem(decodeURIComponent(header ?? ""));
  return field instanceof Element && field.checkVisibility() ? field : null;
}

export function clearError() {
  shown = undefined;
  document.querySelector("#field-error")?.remove();
  for (const field of document.querySelectorAll("[aria-errormessage]")) {
    field.removeAttribute("aria-invalid");
    field.removeAttribute("aria-errormessage");
  }
}

export function showError(element, text) {
  clearError();
  shown = { element, text, until: Date.now() + READING_MS };
  const line = Object.assign(document.createElement("p"), { id: "field-error", className: "error", role: "alert" });
  line.textContent = text;
  element.setAttribute("aria-errormessage", line.id);
  if (!element.matches("button")) element.setAttribute("aria-invalid", "true");
  (element.closest("label") ?? element).after(line);
}

// Polling replaces parts of a page, and must not wipe an error that the user has not read yet.
document.addEventListener("htmx:afterSettle", () => {
  const element = shown?.element.id && document.getElementById(shown.element.id);
  if (!element || document.querySelector("#field-error") || Date.now() > shown.until) return;
  const { text, until } = shown;
  showError(element, text);
  shown.until = until;
});

// A message describes the values as they were, so it goes when the user changes them.
document.addEventListener("input", ({ target }) => {
  const element = shown?.element;
  if (target === element || (element?.matches("button") && element.form && element.form === target.form)) clearError();
  for (const message of document.querySelectorAll("[data-until-input]")) message.remove();
});

// A reload must not report an earlier save again.
if (document.querySelector("[data-until-input]")) {
  const address = new URL(location);
  address.searchParams.delete("saved");
  history.replaceState(null, "", address);
}
