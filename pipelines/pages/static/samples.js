// A slider through the samples of a training and of the stages before it. At its right end, it follows a running training.

const POLL_MS = 3000;

function buildFigure([prompt, url]) {
  const figure = document.createElement("figure");
  const caption = Object.assign(document.createElement("figcaption"), { textContent: prompt, title: prompt, dir: "auto" });
  figure.append(Object.assign(new Image(), { src: url, alt: "" }), caption);
  return figure;
}

class SampleSlider extends HTMLElement {
  connectedCallback() {
    if (this.slider) return; // htmx has moved this element into a new version of the page.
    this.slider = this.querySelector("input");
    this.slider.addEventListener("input", () => {
      this.position = this.slider.value === this.slider.max ? undefined : this.slider.value;
      this.update();
    });
    this.update();
  }

  async update() {
    clearTimeout(this.timer);
    this.request?.abort();
    const { signal } = (this.request = new AbortController());
    const url = this.dataset.url + (this.position === undefined ? "" : `&position=${this.position}`);
    const answer = await fetch(url, { signal }).then((response) => response.json()).catch(() => null);
    if (signal.aborted) return;
    if (answer) this.show(answer);
    if (answer?.unfinished ?? true) this.timer = setTimeout(() => this.isConnected && this.update(), POLL_MS);
  }

  show({ labels, position, images, unfinished }) {
    this.querySelector("label").hidden = !labels.length;
    const note = unfinished ? "Samples appear at the first checkpoint." : "This training generated no samples.";
    this.querySelector("small").textContent = labels.length ? "" : note;
    Object.assign(this.slider, { max: labels.length - 1, value: position, hidden: labels.length < 2 });
    if (!labels.length || labels[position] === this.shown) return;
    this.shown = this.querySelector("output").value = this.slider.ariaValueText = labels[position];
    this.querySelector("div").replaceChildren(...images.map(buildFigure));
  }
}

customElements.define("sample-slider", SampleSlider);
