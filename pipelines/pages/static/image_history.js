// Show the history of the Generate page: each stored image with its prompt, settings and inputs.

import { ImageStore } from "./image_store.js";

const $ = (selector, within = document) => within.querySelector(selector);
const SHOWN_OPTIONS = ["guidance", "temperature"];

export class ImageHistory {
  #section = $("#history");
  #store;
  #actions;
  #urls = [];

  /** `actions.reuse(entry)` and `actions.edit(files)` fill the page's form. */
  constructor(actions) {
    const { home, maxImages, maxBytes } = this.#section.dataset;
    this.#store = new ImageStore(home, Number(maxImages), Number(maxBytes));
    this.#actions = actions;
    $("#clear-history").addEventListener("click", () => {
      if (confirm("Remove all images from the history?")) this.#change("The history cannot be cleared.", () => this.#store.clear());
    });
    // Another tab may have changed the history.
    document.addEventListener("visibilitychange", () => document.hidden || this.refresh());
  }

  refresh() {
    return this.#change("This browser cannot keep a history.", () => {});
  }

  /** Return the requests that a page has started without getting their images. */
  listRequests() {
    return this.#store.listRequests().catch(() => []);
  }

  /** Remember a request until its image is added, and return whether the browser's storage has allowed that. */
  addRequest(request) {
    return this.#store.addRequest(request).then(() => true, () => false);
  }

  removeRequest(key) {
    return this.#store.removeRequest(key).catch(() => {});
  }

  /** Store an entry in place of the request `key`, and return whether that has succeeded. */
  add(entry, key) {
    return this.#change("The image was not added to the history, so save it yourself.", () => this.#store.add(entry, key));
  }

  /** Apply a change, and show the entries. If the browser's storage refuses, show `problem` and return false. */
  async #change(problem, apply) {
    const note = $("#history-problem");
    try {
      await apply();
      this.#show(await this.#store.list());
      note.hidden = true;
    } catch (error) {
      Object.assign(note, { hidden: false, textContent: `${problem} ${error?.message ?? ""}` });
    }
    return note.hidden;
  }

  #show(entries) {
    for (const url of this.#urls.splice(0)) URL.revokeObjectURL(url);
    this.#section.hidden = !entries.length;
    $("ul", this.#section).replaceChildren(...entries.map((entry) => this.#buildCard(entry)));
  }

  #createUrl(file) {
    this.#urls.push(URL.createObjectURL(file));
    return this.#urls.at(-1);
  }

  #buildCard(entry) {
    const { image, inputs, options } = entry;
    const card = $("#history-entry").content.firstElementChild.cloneNode(true);
    const url = this.#createUrl(image);
    const given = SHOWN_OPTIONS.filter((name) => name in options).map((name) => `${name} ${options[name]}`);
    const time = new Date(entry.created).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
    Object.assign($(".generated", card), { src: url, alt: options.prompt });
    $("h3", card).textContent = options.prompt;
    $(".details", card).textContent = entry.about;
    $(".settings", card).textContent = [...given, options.think && "think first", time].filter(Boolean).join(" · ");
    $(".sources", card).hidden = !inputs.length;
    for (const file of inputs) {
      $(".sources", card).append(Object.assign(new Image(), { loading: "lazy", alt: "Input image", src: this.#createUrl(file) }));
    }
    Object.assign($("a", card), { href: url, download: image.name });
    $("[value=reuse]", card).addEventListener("click", () => this.#actions.reuse(entry));
    $("[value=edit]", card).addEventListener("click", () => this.#actions.edit([image]));
    $("[value=remove]", card).addEventListener("click", () => this.#remove(entry, card));
    return card;
  }

  /** Remove an entry, and move the keyboard's focus to the entry that takes its place. */
  async #remove(entry, card) {
    const position = [...card.parentNode.children].indexOf(card);
    await this.#change("The image cannot be removed.", () => this.#store.remove(entry.id));
    const buttons = [...this.#section.querySelectorAll("[value=remove]")];
    (buttons[position] ?? buttons.at(-1))?.focus({ preventScroll: true });
  }
}
