// Select the records of a gallery, and correct them with the keyboard.

const boxes = () => [...document.querySelectorAll("#correct [name=sample]")];

function showCount() {
  const count = document.querySelector("#selected");
  const everything = document.querySelector("#everything");
  if (everything && !boxes().every((box) => box.checked)) everything.checked = false;
  if (count) count.textContent = `${everything?.checked ? everything.dataset.total : boxes().filter((box) => box.checked).length} selected`;
}

function selectPage() {
  const checked = !boxes().every((box) => box.checked);
  for (const box of boxes()) box.checked = checked;
  showCount();
}

function moveFocus(key) {
  const all = boxes();
  const at = all.findIndex((box) => box.closest("li").contains(document.activeElement));
  const columns = getComputedStyle(all[0].closest("ul")).gridTemplateColumns.split(" ").length;
  const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns }[key];
  if (at < 0 && key !== "ArrowRight") return false; // The other arrows still scroll the page.
  all[at < 0 ? 0 : at + step]?.focus();
  return true;
}

let anchor; // The box from which a click with Shift extends the selection.

document.addEventListener("click", ({ target, shiftKey }) => {
  if (target.id === "select-page") selectPage();
  if (target.name !== "sample" || target.type !== "checkbox") return;
  const [from, to] = [anchor, target].map((box) => boxes().indexOf(box)).sort((one, other) => one - other);
  if (shiftKey && from >= 0) for (const box of boxes().slice(from, to + 1)) box.checked = target.checked;
  anchor = target;
});

// "All matches" overrules the boxes, so the two must never disagree.
document.addEventListener("change", ({ target }) => {
  if (target.id === "everything") for (const box of boxes()) box.checked = target.checked;
  showCount();
});

document.addEventListener("keydown", (event) => {
  const { key, target, ctrlKey, metaKey, altKey } = event;
  if (ctrlKey || metaKey || altKey || target.matches("textarea, select, input:not([type=checkbox])")) return;
  if (key.startsWith("Arrow")) {
    if (boxes().length && moveFocus(key)) event.preventDefault();
    return;
  }
  const button = [...document.querySelectorAll("[aria-keyshortcuts]")].find((one) => one.ariaKeyShortcuts === key.toLowerCase());
  if (!button) return;
  event.preventDefault();
  button.click();
});
