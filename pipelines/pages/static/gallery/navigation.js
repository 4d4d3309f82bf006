// Bring the page into line with its address, and send corrections. Call these functions through `enqueue`.

import { changeAddress, filterQuery, readParameter, viewerAddress } from "./address.js";
import { findLink, isGridCurrent, listLinks, loadGrid } from "./grid.js";
import { announce, request } from "./requests.js";
import { addSelection, clearSelection, showSelection } from "./selection.js";
import { closeViewer, hasTypedText, isDialog, isViewing, loadViewer, viewer } from "./viewer.js";

// While the viewer is open, corrections leave the grid alone, so that the order of the records holds.
let isGridStale = false;

export async function render() {
  const saved = await saveTypedText();
  const isOpen = !isDialog || readParameter("open");
  if (isDialog && (!isGridCurrent() || (isGridStale && !isOpen))) await refreshGrid();
  if (isOpen) await loadViewer(saveTypedText);
  else await saveTypedText().then(closeViewer);
  if (saved) announce(saved.message);
}

export async function refreshGrid() {
  await loadGrid();
  isGridStale = false;
  showSelection();
}

export async function go(address, method = "pushState") {
  const saved = await saveTypedText(); // If the text is refused, the address must stay.
  history[method](null, "", address);
  await render();
  if (saved) announce(saved.message);
}

/** Open the next record for 1, or the previous record for -1. At either end, the same record stays. */
export async function step(direction) {
  const links = listLinks();
  const link = links[links.indexOf(findLink(readParameter("open"))) + direction] ?? (await turnPage(direction));
  await go(link ? viewerAddress(link) : location.href, "replaceState");
}

async function turnPage(direction) {
  if (direction > 0 && isGridStale) {
    // A corrected text may no longer match, which moves records from the next page onto this one.
    const seen = new Set(listLinks().map((link) => link.href));
    await refreshGrid();
    const moved = listLinks().find((link) => !seen.has(link.href));
    if (moved) return moved;
  }
  const page = document.querySelector(`#found [rel=${direction > 0 ? "next" : "prev"}]`);
  if (!page) return null;
  history.replaceState(null, "", changeAddress({ page: new URL(page.href).searchParams.get("page") }));
  await refreshGrid();
  return listLinks().at(direction > 0 ? 0 : -1);
}

/** Note that a text is saved with a value. What the user has typed since then still counts as unsaved. */
function markSaved(text, value) {
  if (value !== text.defaultValue) text.previousElementSibling.value = ""; // The hash of the shown text no longer holds.
  text.defaultValue = value;
}

async function post(button) {
  const { form } = button;
  const body = new URLSearchParams(new FormData(form, button));
  const sent = [...form.querySelectorAll("textarea")].map((text) => [text, text.value]);
  const isOfMany = ["selection", "replacement"].includes(form.dataset.corrects);
  isGridStale = true;
  const response = await (isOfMany ? request(form.action + filterQuery(), addSelection(body)) : request(form.action, body));
  if (["edit", "keep"].includes(button.value)) for (const [text, value] of sent) markSaved(text, value);
  if (isOfMany) clearSelection();
  form.closest(".sheet")?.close();
  return response.json();
}

/** Save the typed text, also if the user types on during the request. Return the last response, if any. */
async function saveTypedText() {
  let saved;
  while (hasTypedText()) saved = await post(viewer.querySelector("#save-text"));
  return saved;
}

/** Send the correction of a button's form, and show its result. Reject and Keep lead to the next record. */
export async function correct(button) {
  const kind = button.form.dataset.corrects;
  const { message, record } = await post(button).catch(async (error) => {
    if (kind === "history") await render(); // The buttons then name the latest correction.
    if (kind === "replacement") button.form.dispatchEvent(new Event("input", { bubbles: true }));
    throw error;
  });
  if (isDialog && kind === "record" && ["reject", "keep"].includes(button.value)) await step(1);
  else if (button.value === "edit") await loadViewer();
  else if (isViewing() && findLink(record)) await go(viewerAddress(findLink(record)), "replaceState");
  else await render();
  announce(message);
}
