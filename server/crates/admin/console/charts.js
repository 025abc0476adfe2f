// Charts over time, drawn by uPlot. Each shows its current values, or those under the pointer.

import { clock, fill, html } from "./dom.js";

const HEIGHT = 130;
const SPAN_MIN_S = 300;

/** A canvas knows no CSS variables. uPlot calls this for each drawing, so the charts follow a change to dark. */
const cssColor = (name, alpha = "") => () => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim() + alpha;

export class TimeChart {
  #options;
  #plot;
  #history = [];
  #values = html("div.values");
  #moment = html("small");
  #area = html("div.plot", { "aria-hidden": true });

  /**
   * `series` has a `{ field, label, color }` for each line. `format` is for values, `tick` for the axis. `max` fixes the axis,
   * and `steps` are the allowed distances of its ticks.
   * A chart with `isForecast` shows its peaks in place of its last values.
   */
  constructor(parent, options) {
    this.#options = options;
    parent.append(html("section.card", { title: options.hint }, html("h2", {}, options.title, this.#moment), this.#values, this.#area));
  }

  /** The chart must be visible, because it takes the width of its parent. */
  show(history) {
    this.#history = history;
    this.#plot ??= this.#createPlot();
    const columns = this.#options.series.map(({ field }) => history.map((point) => point[field]));
    this.#plot.setSize({ width: this.#area.clientWidth, height: HEIGHT });
    this.#plot.setData([history.map((point) => point.at_ms / 1000), ...columns]);
    this.#area.classList.toggle("has-no-data", columns.flat().every((value) => value == null));
    this.#showValues();
  }

  #showValues() {
    const { series, format, isForecast } = this.#options;
    const pointed = this.#history[this.#plot?.cursor.idx];
    const usual = (field) => (isForecast ? Math.max(0, ...this.#history.map((point) => point[field])) : this.#history.at(-1)?.[field]);
    fill(this.#moment, pointed ? clock(pointed.at_ms) : isForecast && "at the peak");
    fill(this.#values, series.map(({ field, label, color }) =>
      html("p", {}, html("strong", {}, format(pointed ? pointed[field] : usual(field))), html(`span.swatch.${color}`, {}, label))));
  }

  #createPlot() {
    const { series, tick, steps, max, isForecast } = this.#options;
    const font = `11px ${getComputedStyle(document.body).fontFamily}`;
    const axis = { font, stroke: cssColor("muted"), ticks: { show: false }, grid: { stroke: cssColor("line"), width: 1 } };
    const line = ({ color }) => ({ stroke: cssColor(color), fill: cssColor(color, "18"), width: 1.5, points: { show: false } });
    const timeRange = () => {
      const end = (this.#history.at(-1)?.at_ms ?? Date.now()) / 1000;
      return [Math.min((this.#history[0]?.at_ms ?? Infinity) / 1000, end - (isForecast ? 0 : SPAN_MIN_S)), end];
    };
    return new uPlot({
      width: this.#area.clientWidth,
      height: HEIGHT,
      padding: [8, 14, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false }, sync: { key: isForecast ? "future" : "time" } },
      scales: { x: { range: timeRange }, y: { range: (_plot, _lowest, highest) => [0, max ?? Math.max(highest * 1.15, 1)] } },
      axes: [
        { ...axis, size: 22, space: 55, incrs: [60, 120, 300, 600, 900, 1800, 3600, 10_800, 43_200], values: "{HH}:{mm}", grid: { show: false } },
        { ...axis, size: 58, space: 24, incrs: steps, values: (_plot, ticks) => ticks.map((value) => (value === 0 ? "0" : tick(value))) },
      ],
      series: [{}, ...series.map(line)],
      hooks: { setCursor: [() => this.#showValues()] },
    }, [[], ...series.map(() => [])], this.#area);
  }
}
