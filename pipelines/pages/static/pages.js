// The script of every page: it loads the shared components, and handles errors, sliders and copying.

import "./busy.js";
import "./charts.js";
import "./forms.js";
import "./graph.js";
import "./samples.js";
import { NO_SERVER, clearError, findField, readMessage, showError } from "./errors.js";

const problem = document.querySelector("#problem");

document.addEventListener("htmx:afterRequest", ({ detail: { elt, xhr, successful } }) => {
  if (!xhr.status) return; // it was replaced by a newer one, or never arrived
  const text = successful ? "" : readMessage(xhr.responseText);
  if (elt.matches("#plan, #time, #inspect, form[role=search]")) {
    // These requests preview a form, so their errors belong next to its fields.
    const form = elt.closest("form");
    const anchor = findField(form, xhr.getResponseHeader("X-Field")) ?? form.querySelector("button, a");
    if (text) showError(anchor, text);
    else if (form.querySelector("#field-error")) clearError();
    if (text && elt.matches("#plan, #time")) elt.replaceChildren();
    return;
  }
  problem.textContent = text;
  if (elt.id === "outcome" && !successful) {
    // Counts for other limits must not stay beside these.
    elt.replaceChildren();
    document.querySelector("#summary").textContent = "No preview is available for these thresholds.";
  }
});

document.addEventListener("htmx:sendError", () => {
  problem.textContent = NO_SERVER;
});

// Moved limits are kept in the address, so that they survive a look at an example, and can be sent to others.
const moved = new URLSearchParams(location.search);
moved.delete("saved");
for (const number of document.querySelectorAll(".slider [type=number]")) {
  number.value = moved.get(number.name) ?? number.value;
  number.closest(".slider").addEventListener("change", () => {
    moved.set(number.name, number.value);
    history.replaceState(null, "", `?${moved}`);
  });
}

for (const slider of document.querySelectorAll(".slider:has([type=range])")) {
  const stops = slider.dataset.stops.split(" ").map(Number);
  const number = slider.querySelector("[type=number]");
  const range = slider.querySelector("[type=range]");
  const isLeast = number.name.startsWith("min_");

  const show = () => {
    const limit = number.value === "" ? (isLeast ? -Infinity : Infinity) : number.valueAsNumber;
    range.value = Math.max(0, stops.findLastIndex((stop) => stop <= limit));
    range.ariaValueText = number.value || "no limit";
    slider.querySelectorAll("rect").forEach((bar, at) => {
      bar.classList.toggle("lost", isLeast ? stops[at + 1] <= limit : stops[at] >= limit);
    });
  };
  range.addEventListener("input", () => (number.value = stops[range.value]));
  slider.addEventListener("input", show);
  show();
}

document.addEventListener("click", async ({ target }) => {
  if (!target.dataset.copy) return;
  const source = document.querySelector(target.dataset.copy);
  getSelection().selectAllChildren(source);
  // Without TLS, only localhost has `clipboard`.
  await (navigator.clipboard?.writeText(source.textContent) ?? document.execCommand("copy"));
  target.textContent = "Copied";
});

// On a phone, the current tab can lie beyond the edge of the screen.
const tab = document.querySelector("#top [aria-current=page]");
tab?.parentElement.scrollTo(tab.offsetLeft - innerWidth / 2, 0);

// Polling replaces parts of a page, and must not fold a log that the user has opened.
let unfolded = [];
document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  unfolded = [...detail.target.querySelectorAll("details[id][open]")].map((one) => one.id);
});
document.addEventListener("htmx:afterSwap", () => {
  for (const id of unfolded) document.getElementById(id)?.setAttribute("open", "");
});
