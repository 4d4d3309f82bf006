// Sort and filter the table of trainings, and keep the Training page from reloading under the user's hands.

import { clearError, showError } from "./errors.js";

const view = document.querySelector("#view");
const launch = document.querySelector("#launch");
const address = new URL(location);
let isTouched = false;

function showTable(changes) {
  for (const [name, value] of Object.entries(changes)) address.searchParams.set(name, value);
  history.replaceState(null, "", address);
  const table = document.querySelector("#trainings");
  htmx.trigger(table, "htmx:abort");
  htmx.ajax("GET", table.getAttribute("hx-get"), { source: table }).catch(() => {}); // A newer request replaced it.
}

view.addEventListener("input", () => showTable({ words: view.elements.words.value }));
view.addEventListener("submit", (event) => {
  event.preventDefault();
  if (event.submitter?.name === "sort") showTable({ sort: event.submitter.value });
});

document.addEventListener("input", () => (isTouched = true));
document.addEventListener("htmx:configRequest", ({ detail }) => {
  if (detail.elt.id !== "trainings") return;
  const url = new URL(detail.path, location);
  for (const name of ["words", "sort"].filter((name) => address.searchParams.has(name))) {
    url.searchParams.set(name, address.searchParams.get(name));
  }
  if (isTouched) url.searchParams.delete("recipe");
  detail.path = url.pathname + url.search;
});

// A new table starts scrolled to the top.
let scrolled;
document.addEventListener("htmx:beforeSwap", ({ detail }) => {
  const table = document.querySelector("#table");
  if (detail.target.id === "trainings" && table) scrolled = [table.scrollLeft, table.scrollTop];
});
document.addEventListener("htmx:afterSwap", ({ detail }) => {
  if (detail.target.id === "trainings" && scrolled) document.querySelector("#table")?.scrollTo(...scrolled);
});

document.querySelector("#compare").addEventListener("submit", (event) => {
  const count = new FormData(event.target).getAll("model").length;
  clearError();
  if (count >= 1 && count <= 20) return;
  event.preventDefault();
  showError(event.submitter, "Tick between 1 and 20 models.");
});

launch?.addEventListener("sent", () => {
  for (const name of ["name", "note"]) launch.elements.namedItem(name).value = ""; // They belong to one model.
  // A preview that overlaps the launch would report the new training's own name as taken.
  htmx.trigger("#plan", "htmx:abort");
  clearError();
  document.querySelector("#plan").textContent = "Added to the queue.";
  document.querySelector("#activity").scrollIntoView({ block: "nearest" });
});

// Each stage's form is a page of its own. The fields that belong to no stage go along to the next page.
const DRAFT = "launch-draft";
document.querySelector("#launch-stages")?.addEventListener("click", ({ target }) => {
  if (target.closest("a")) sessionStorage.setItem(DRAFT, new URLSearchParams(new FormData(launch)));
});
if (launch && sessionStorage.getItem(DRAFT)) {
  const draft = new URLSearchParams(sessionStorage.getItem(DRAFT));
  sessionStorage.removeItem(DRAFT);
  for (const name of ["name", "note"]) launch.elements.namedItem(name).value = draft.get(name);
  for (const box of launch.querySelectorAll("[type=checkbox]")) box.checked = draft.has(box.name);
  isTouched = true;
}
