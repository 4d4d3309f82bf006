// Keep the selected records of a stage. The selection survives paging, filtering and reloading in its tab.

import { filterQuery } from "./address.js";

const bar = document.querySelector("#correct");
const storageKey = `selection ${location.pathname}`;
const keys = new Set(JSON.parse(sessionStorage.getItem(storageKey)));
const listBoxes = () => [...document.querySelectorAll(".tile > input")];

let everything = null; // The filters whose matches are all selected.
let anchor; // The box from which a click with Shift extends the selection.

export const countSelected = () => keys.size;

/** Add the selected records to a form's fields. Without a selection, these are all matching records. */
export function addSelection(body) {
  if (keys.size) body.set("selection", [...keys].join(" "));
  else body.set("everything", "true");
  return body;
}

export function showSelection() {
  if (!bar) return;
  if (everything !== filterQuery()) everything = null;
  const [boxes, isAll] = [listBoxes(), everything !== null];
  for (const box of boxes) box.checked = isAll || keys.has(box.value);
  const { total, isOpenEnded } = document.querySelector(".grid").dataset;
  const matches = Number(total).toLocaleString("en");
  const elsewhere = keys.size - boxes.filter((box) => box.checked).length;
  bar.hidden = !isAll && !keys.size;
  bar.elements.selected.value = `${isAll ? matches : keys.size} selected${elsewhere > 0 ? `, ${elsewhere} not on this page` : ""}`;
  bar.elements.everything.checked = isAll;
  bar.querySelector("label").hidden = Boolean(isOpenEnded) || total <= boxes.length;
  bar.querySelector("label span").textContent = `All ${matches} matches`;
  sessionStorage.setItem(storageKey, JSON.stringify([...keys]));
}

export function clearSelection(filters = null) {
  keys.clear();
  everything = filters;
  showSelection();
}

function select(boxes, checked) {
  for (const box of boxes) box.checked = checked;
  for (const box of listBoxes()) keys[box.checked ? "add" : "delete"](box.value);
  everything = null;
  showSelection();
}

document.addEventListener("click", ({ target, shiftKey }) => {
  const boxes = listBoxes();
  if (target.closest("#select-page")) select(boxes, !boxes.every((box) => box.checked));
  if (target.closest("#deselect")) clearSelection();
  if (target.id === "everything") clearSelection(target.checked ? filterQuery() : null);
  if (!boxes.includes(target)) return;
  const [from, to] = [anchor, target].map((box) => boxes.indexOf(box)).sort((one, other) => one - other);
  select(shiftKey && from >= 0 ? boxes.slice(from, to + 1) : [target], target.checked);
  anchor = target;
});
