// Write the gallery's filters into its address, and read them back after Back or a click on a link.

import { changeAddress, readParameter } from "./address.js";
import { refreshGrid } from "./navigation.js";
import { dismissMessage, enqueue, request } from "./requests.js";

const TYPING_PAUSE_MS = 300;
const form = document.querySelector("#filters");
const content = document.querySelector("[data-prepare]");

let typing;
let isEncoderReady = false;
let isSearchWaiting = false;

export function fillFilters() {
  clearTimeout(typing);
  isSearchWaiting = false;
  for (const field of form?.elements ?? []) {
    if (field.type === "radio") field.checked = field.value === readParameter(field.name);
    else if (field.name) field.value = readParameter(field.name);
  }
}

function applyFilters(field, isTyped) {
  dismissMessage();
  if (field === content) form.elements.like.value = "";
  // A search must not wait for its encoder in the queue, where it would hold up the viewer.
  isSearchWaiting = content?.value && !isEncoderReady;
  if (isSearchWaiting) return document.querySelector("#total").replaceChildren("The search starts as soon as its encoder has loaded…");
  const page = field.name === "size" ? readParameter("page") : "";
  const address = changeAddress({ ...Object.fromEntries(new FormData(form)), page });
  // Typing in one field is a single step for Back.
  history[isTyped && history.state?.field === field.name ? "replaceState" : "pushState"]({ field: field.name }, "", address);
  scrollTo(0, 0);
  enqueue(refreshGrid);
}

document.addEventListener("input", ({ target }) => {
  if (!form || target.form !== form) return;
  clearTimeout(typing);
  if (target.matches("select, [type=radio]")) applyFilters(target, false);
  else typing = setTimeout(applyFilters, TYPING_PAUSE_MS, target, true);
});

// The encoder loads once the thumbnails have arrived. If it cannot be loaded, the first search says why.
addEventListener("load", async () => {
  if (content) await request(content.dataset.prepare).catch(() => {});
  isEncoderReady = true;
  if (isSearchWaiting) applyFilters(content, true);
});
