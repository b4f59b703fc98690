// Turns the counters of successive states into rates, latencies and estimates of the time left.

/** @import { ClusterNode, State, Vitals } from "./types" */
/** @typedef {{ at: number, value: number | null }} Point */
/** @typedef {"reads" | "writes"} Kind */

/** Rates and latencies cover about this long. */
const RATE_WINDOW_MS = 5_000;
/** Estimates use the progress of this long. */
const TREND_WINDOW_MS = 30_000;
/** Charts cover this long. */
export const CHART_WINDOW_MS = 120_000;

/** @type {(values: number[]) => number} */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

export class History {
  /** Recent readings of each process, oldest first. @type {Map<string, Vitals[]>} */
  #readings = new Map();
  /** @type {Map<string, Point[]>} */
  #series = new Map();
  /** @type {number[]} */
  #bounds = [];

  /**
   * @param {State} state
   * @param {number} at When it arrived, in milliseconds.
   * @returns {void}
   */
  add(state, at) {
    const { nodes, ring } = state;
    this.#bounds = state.latency_bounds_micros;
    this.#readings = new Map(nodes.map((node) => [node.process, this.#withReading(node)]));
    /** @type {[string, number | null][]} */
    const values = [
      ["reads", this.requestRate(nodes, ["reads"])],
      ["writes", this.requestRate(nodes, ["writes"])],
      ["failures", this.rate(nodes, (vitals) => vitals.reads.failed + vitals.writes.failed)],
      ["hints", sum(nodes.map((node) => node.report?.hints ?? 0))],
    ];
    if (ring?.change) values.push([`change ${ring.change.way}`, ring.change.transfers_left]);
    for (const { name, report, vitals } of nodes) {
      if (report?.rebuilding) values.push([`rebuild ${name}`, report.rebuilding]);
      for (const [target, { count }] of Object.entries(vitals?.hints ?? {})) values.push([`hints ${name} ${target}`, count]);
    }
    /** @type {(name: string) => Point[]} */
    const recent = (name) => this.series(name).filter((point) => at - point.at < CHART_WINDOW_MS);
    this.#series = new Map(values.map(([name, value]) => [name, [...recent(name), { at, value }]]));
  }

  /**
   * @param {string} name One of the names that `add` gives.
   * @returns {Point[]}
   */
  series(name) {
    return this.#series.get(name) ?? [];
  }

  /**
   * How fast a counter rises on these nodes together, per second.
   * @param {ClusterNode[]} nodes
   * @param {(vitals: Vitals) => number} counter
   * @returns {number | null}
   */
  rate(nodes, counter) {
    const rates = nodes.flatMap((node) => {
      const readings = this.#readings.get(node.process) ?? [];
      const [first, last] = [readings[0], readings.at(-1)];
      if (!first || !last || first === last) return [];
      return (1000 * (counter(last) - counter(first))) / (last.uptime_ms - first.uptime_ms);
    });
    return rates.length ? sum(rates) : null;
  }

  /**
   * Requests per second, including failures.
   * @param {ClusterNode[]} nodes
   * @param {Kind[]} kinds
   * @returns {number | null}
   */
  requestRate(nodes, kinds) {
    return this.rate(nodes, (vitals) => sum(kinds.flatMap((kind) => [...vitals[kind].buckets, vitals[kind].failed])));
  }

  /**
   * A quantile of the latency in microseconds, interpolated within its histogram bucket.
   * @param {ClusterNode[]} nodes
   * @param {Kind[]} kinds
   * @param {number} quantile
   * @returns {number | null}
   */
  latency(nodes, kinds, quantile) {
    /** @type {(at: number) => number} */
    const rateOf = (at) => this.rate(nodes, (vitals) => sum(kinds.map((kind) => vitals[kind].buckets[at] ?? 0))) ?? 0;
    const successes = this.rate(nodes, (vitals) => sum(kinds.flatMap((kind) => vitals[kind].buckets)));
    let rank = quantile * (successes ?? 0);
    if (!rank) return null;
    let lower = 0;
    for (const [at, upper] of this.#bounds.entries()) {
      const rate = rateOf(at);
      if (rate >= rank) return lower + ((upper - lower) * rank) / rate;
      [rank, lower] = [rank - rate, upper];
    }
    return lower;
  }

  /**
   * How a series has moved since it last changed direction.
   * @param {string} name
   * @returns {{ perSecond: number, msLeft: number | null }} `msLeft` is the time until it reaches zero.
   */
  trend(name) {
    const [last, ...earlier] = this.series(name).toReversed();
    let [perSecond, moved] = [0, 0];
    if (!last) return { perSecond, msLeft: null };
    for (const point of earlier) {
      const change = (last.value ?? 0) - (point.value ?? 0);
      const hasTurned = change * moved < 0 || Math.abs(change) < Math.abs(moved);
      if (hasTurned || last.at - point.at > (moved ? TREND_WINDOW_MS : RATE_WINDOW_MS)) break;
      if (change !== moved) [perSecond, moved] = [(1000 * change) / (last.at - point.at), change];
    }
    return { perSecond, msLeft: perSecond < 0 ? (1000 * (last.value ?? 0)) / -perSecond : null };
  }

  /**
   * @param {ClusterNode} node
   * @returns {Vitals[]}
   */
  #withReading({ process, vitals }) {
    if (!vitals) return [];
    const readings = this.#readings.get(process) ?? [];
    // A shared state can arrive twice, and behind a load balancer an older one can arrive later.
    if (vitals.uptime_ms <= (readings.at(-1)?.uptime_ms ?? -1)) return readings;
    const recent = readings.filter((old) => vitals.uptime_ms - old.uptime_ms <= RATE_WINDOW_MS);
    return [...(recent.length ? recent : readings.slice(-1)), vitals];
  }
}
