// Interactive charts of training curves, rendered by uPlot. `charts.py` serves the points of each curve.

const COLOURS = ["#3572d6", "#e0732b", "#2a9d62", "#d0435a", "#9467d0", "#1fa3b5", "#b08c14", "#cf5fb0", "#7d8798"];
const WINDOWS = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000]; // the smoothing slider's stops, in steps
const POLL_MS = 3000;
const HEIGHT = 240;
const MOST_RAW = 4; // With more curves in a chart, their unsmoothed values would hide each other.

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const exact = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });

function formatValue(value, digits) {
  const isLong = value !== 0 && (Math.abs(value) < 0.001 || Math.abs(value) >= 1e5);
  return isLong ? Number(value.toPrecision(3)).toExponential() : String(Number(value.toPrecision(digits)));
}

/** Return the index of the point of a series that is nearest to the cursor, or null beyond the series' ends. */
function findNearest(plot, series, index) {
  const [xs, ys] = [plot.data[0], plot.data[series]];
  if (series === 0 || ys[index] != null) return index;
  const before = ys.findLastIndex((y, at) => y != null && at < index);
  const after = ys.findIndex((y, at) => y != null && at > index);
  if (after < 0) return null;
  return before >= 0 && xs[index] - xs[before] < xs[after] - xs[index] ? before : after;
}

/** One chart. Each curve has two series: its faint unsmoothed values, and the line that the legend shows. */
class Chart {
  constructor(figure, group) {
    Object.assign(this, { figure, group, lines: JSON.parse(figure.dataset.lines), answers: [] });
    this.area = figure.querySelector(".plot");
    new ResizeObserver(() => this.plot?.setSize(this.size)).observe(this.area);
    this.area.addEventListener("keydown", (event) => this.moveCursor(event));
  }

  get size() {
    return { width: this.area.clientWidth, height: HEIGHT };
  }

  async load(query, onlyUnfinished, signal) {
    const read = async (line, at) => {
      if (onlyUnfinished && this.answers[at] && !this.answers[at].unfinished) return this.answers[at];
      const response = await fetch(`${line.url}&${query}`, { signal });
      if (!response.ok) throw new Error(`The curve of ${line.label} cannot be read.`);
      return response.json();
    };
    this.answers = await Promise.all(this.lines.map(read));
  }

  show({ x, log }) {
    const none = [[], []];
    const tables = this.answers.flatMap(({ values, smoothed }) => [
      smoothed && this.lines.length <= MOST_RAW ? values : none,
      smoothed ?? values ?? none,
    ]);
    const positive = ([xs, ys]) => [xs, ys.map((y) => (y > 0 ? y : null))];
    const data = uPlot.join(log ? tables.map(positive) : tables);
    if (this.kind !== `${x} ${log}`) {
      const hidden = this.plot?.series.map((series) => !series.show) ?? [];
      this.kind = `${x} ${log}`;
      this.plot?.destroy();
      this.plot = new uPlot(this.buildOptions(x, log, hidden), data, this.area);
    } else {
      this.plot.setData(data);
    }
    const missing = this.lines.filter((_, at) => !this.answers[at].has_x).map((line) => line.label);
    const note = missing.length ? `No ${x} were recorded for: ${missing.join(", ")}.` : "";
    this.figure.querySelector("small").textContent = note || (data[0].length ? "" : "No values yet.");
  }

  buildOptions(x, log, hidden) {
    const ink = () => getComputedStyle(this.figure.querySelector("small")).color;
    const grid = { stroke: "#8b93a133", width: 1 };
    const axis = { stroke: ink, grid, ticks: grid };
    const series = this.lines.flatMap(({ label, colour }, at) => {
      const stroke = COLOURS[colour % COLOURS.length];
      const isSparse = (plot, index) => plot.data[index].filter((y) => y != null).length <= 12;
      const common = { spanGaps: true, show: !hidden[2 * at + 2] };
      const value = (plot, y) => (y == null ? "" : formatValue(y, 4));
      const dash = colour >= COLOURS.length ? [6, 4] : [];
      return [
        { ...common, class: "raw", stroke: `${stroke}38`, auto: false, points: { show: false } },
        { ...common, label, stroke, dash, value, width: 2, points: { show: isSparse, size: 6, fill: stroke } },
      ];
    });
    const xValue = (plot, value) => (value == null ? "" : exact.format(value));
    const xRange = (plot, low, high) => {
      const [from, to] = this.group.zoom;
      return low == null ? [0, 1] : [from ?? 0, to ?? Math.max(high, (from ?? 0) + 1e-6)];
    };
    // uPlot would widen a log scale to whole powers of ten, in which a loss is a flat line.
    const logRange = (plot, low, high) => (low > 0 ? [low / 1.05, high * 1.05] : [1, 10]);
    const logSplits = (plot, index, low, high) => [0, 1, 2, 3, 4].map((n) => low * (high / low) ** (n / 4));
    const yLabels = (plot, splits) => splits.map((y) => formatValue(y, log ? 3 : 5));
    return {
      ...this.size,
      series: [{ label: x, value: xValue }, ...series],
      scales: { x: { time: false, range: xRange }, y: log ? { distr: 3, range: logRange } : {} },
      axes: [
        { ...axis, size: 30, values: (plot, splits) => splits.map((n) => (x === "steps" && n % 1 ? "" : compact.format(n))) },
        { ...axis, size: 58, values: yLabels, ...(log && { splits: logSplits, filter: (plot, splits) => splits }) },
      ],
      cursor: { y: false, dataIdx: findNearest, drag: { setScale: false }, bind: { dblclick: () => () => this.group.zoomTo() } },
      hooks: {
        setSelect: [(plot) => this.zoomToSelection(plot)],
        setSeries: [(plot, index, { show }) => index % 2 === 0 && show != null && plot.setSeries(index - 1, { show })],
      },
    };
  }

  zoomToSelection(plot) {
    const { left, width } = plot.select;
    if (width < 5) return;
    plot.setSelect({ width: 0, height: 0 }, false);
    this.group.zoomTo(...[left, left + width].map((position) => Number(plot.posToVal(position, "x").toPrecision(6))));
  }

  moveCursor(event) {
    const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!direction || !this.plot) return;
    event.preventDefault();
    const { over, cursor } = this.plot;
    const left = (cursor.left < 0 ? over.clientWidth : cursor.left) + (direction * over.clientWidth) / 50;
    this.plot.setCursor({ left: Math.min(Math.max(left, 0), over.clientWidth), top: HEIGHT / 2 });
  }
}

/** A group of charts with one set of controls. It keeps updating until its trainings have finished, because a stopped one may be resumed. */
class TrainingCharts extends HTMLElement {
  connectedCallback() {
    if (this.charts) return; // htmx has moved this element into a new version of the page.
    this.controls = Object.fromEntries([...this.querySelectorAll("[name]")].map((one) => [one.name, one]));
    this.charts = [...this.querySelectorAll("figure")].map((figure) => new Chart(figure, this));
    this.controls.window.max = WINDOWS.length - 1;
    this.addEventListener("input", ({ target }) => {
      this.isWindowChosen ||= target.name === "window";
      if (target.name === "x") this.zoomTo();
      else this.update();
    });
    this.controls.reset.addEventListener("click", () => this.zoomTo());
    this.update();
  }

  get zoom() {
    const [low, high] = [this.controls.low, this.controls.high].map(({ value }) => (value === "" ? null : Number(value)));
    return [low, high !== null && high <= (low ?? 0) ? null : high];
  }

  zoomTo(low = "", high = "") {
    const round = (value) => (value !== "" && this.controls.x.value !== "minutes" ? Math.round(value) : value);
    [this.controls.low.value, this.controls.high.value] = [round(low), round(high)];
    this.update();
  }

  async update(onlyUnfinished = false) {
    clearTimeout(this.timer);
    this.request?.abort();
    const { signal } = (this.request = new AbortController());
    const { x, log, window: slider } = this.controls;
    const [low, high] = this.zoom;
    const given = Object.entries({ x: x.value, window: WINDOWS[slider.value], low, high });
    const query = new URLSearchParams(given.filter(([, value]) => value !== null));
    slider.ariaValueText = slider.value > 0 ? `mean of the last ${exact.format(WINDOWS[slider.value])} steps` : "off";
    this.querySelector("output").value = slider.ariaValueText;
    try {
      await Promise.all(this.charts.map((chart) => chart.load(query, onlyUnfinished, signal)));
    } catch (error) {
      if (signal.aborted) return;
      this.querySelector("figure small").textContent = error.message;
      return this.poll();
    }
    const answers = this.charts.flatMap((chart) => chart.answers);
    if (this.chooseWindow(Math.max(0, ...answers.map((answer) => answer.steps)))) return this.update();
    for (const chart of this.charts) chart.show({ x: x.value, log: log.checked });
    if (answers.some((answer) => answer.unfinished)) this.poll();
  }

  /** Smooth over about a twentieth of the longest curve, until the user chooses. Return whether that is new. */
  chooseWindow(steps) {
    const stop = String(Math.max(0, WINDOWS.findLastIndex((window) => window <= steps / 20)));
    if (this.isWindowChosen || this.controls.window.value === stop) return false;
    this.controls.window.value = stop;
    return true;
  }

  poll() {
    this.timer = setTimeout(() => this.isConnected && this.update(true), POLL_MS);
  }
}

customElements.define("training-charts", TrainingCharts);
