// Send the gallery's requests, run the user's actions in their order, and report their results.

import { NO_SERVER, readMessage } from "../errors.js";

/** Send a request, as a POST if it has a `body`. A failure throws an error with the server's message. */
export async function request(url, body) {
  const options = { method: body ? "POST" : "GET", body, headers: { "HX-Request": "true", "X-Gallery": "true" } };
  const response = await fetch(url, options).catch(() => null);
  if (!response?.ok) throw new Error(response ? readMessage(await response.text()) : NO_SERVER);
  return response;
}

export async function requestHtml(url, body) {
  return (await request(url, body)).text();
}

const toast = Object.assign(document.createElement("p"), { id: "toast", popover: "manual", role: "status" });
let hiding;

export function announce(text, isError = false) {
  // Screen readers ignore everything outside an open dialog.
  (document.querySelector("dialog[open]") ?? document.body).append(toast);
  toast.textContent = text;
  toast.classList.toggle("failed", isError);
  toast.showPopover();
  clearTimeout(hiding);
  hiding = setTimeout(() => toast.remove(), isError ? 12000 : 5000);
}

/** Remove the message about an earlier action. Call this when the user starts another. */
export const dismissMessage = () => toast.remove();

const waiting = [];

/** Run a task after all earlier tasks, so that a fast typist's second key acts on the second record. */
export async function enqueue(task) {
  if (waiting.push(task) > 1) return;
  document.body.classList.add("working");
  try {
    for (; waiting.length; waiting.shift()) await waiting[0]();
  } catch (error) {
    waiting.length = 0; // The later keys were meant for a state that was not reached.
    announce(error.message, true);
  }
  document.body.classList.remove("working");
}
