// Load the gallery's grid for the current address, lay it out in justified rows, and move the focus in it.

import { gridAddress, readParameter } from "./address.js";
import { requestHtml } from "./requests.js";

const gallery = document.querySelector("#gallery");
const [MIN_ASPECT, MAX_ASPECT] = [0.6, 2.5];

let loaded = gridAddress().href;

export const listLinks = () => [...document.querySelectorAll(".tile > a")];

export function findLink(name) {
  return listLinks().find((link) => new URL(link.href).searchParams.get("source") === name);
}

export const isGridCurrent = () => loaded === gridAddress().href;

export async function loadGrid() {
  const address = gridAddress().href;
  const page = new DOMParser().parseFromString(await requestHtml(address), "text/html");
  if (!page.querySelector("#gallery")) return location.reload(); // The stage has lost its records.
  if (address !== gridAddress().href) return; // A later task loads the newer address.
  const focused = document.activeElement;
  const scrolled = [...gallery.querySelectorAll(".options[id]")].map((one) => [one.id, one.scrollTop]);
  for (const part of gallery.querySelectorAll("[data-swap]")) part.replaceChildren(...page.getElementById(part.id).childNodes);
  for (const [id, top] of scrolled) document.getElementById(id)?.scrollTo(0, top);
  loaded = address;
  layOutGrid();
  if (focused.isConnected) return;
  (findLink(focused.title) ?? gallery.querySelector(`#facets [name="${focused.name}"]:checked`))?.focus({ preventScroll: true });
}

export function layOutGrid() {
  gallery.dataset.size = readParameter("size");
  document.querySelector("#similarity").hidden = !readParameter("content") && !readParameter("like");
  document.querySelectorAll(".tile:has(img)").forEach(layOutTile);
}

/** Give a tile the aspect ratio of its images. Until they have loaded, the catalogue's ratio stands in. */
function layOutTile(tile) {
  let sum = 0;
  for (const image of tile.querySelectorAll("img")) {
    const aspect = Math.min(MAX_ASPECT, Math.max(MIN_ASPECT, image.naturalWidth / image.naturalHeight || tile.dataset.aspect));
    image.style.flexGrow = 10 * aspect;
    sum += aspect;
  }
  tile.style.setProperty("--aspect", sum);
}

gallery?.addEventListener("load", ({ target }) => layOutTile(target.closest(".tile")), true);

/** Move the focus to a neighbouring tile, and return whether the arrow key was used. */
export function moveFocus(key) {
  const links = listLinks();
  const at = links.findIndex((link) => link.parentElement.contains(document.activeElement));
  if (at < 0 && key !== "ArrowRight") return false; // The other arrows still scroll the page.
  const ahead = ["ArrowRight", "ArrowDown"].includes(key) ? links.slice(at + 1) : links.slice(0, at).reverse();
  (["ArrowLeft", "ArrowRight"].includes(key) ? ahead[0] : findInNextRow(links[at], ahead))?.focus();
  return true;
}

function findInNextRow(link, ahead) {
  const box = (one) => one.getBoundingClientRect();
  const others = ahead.filter((one) => box(one).top !== box(link).top);
  const distance = (one) => Math.abs(box(one).left + box(one).right - box(link).left - box(link).right);
  return others.filter((one) => box(one).top === box(others[0]).top).sort((a, b) => distance(a) - distance(b))[0];
}
