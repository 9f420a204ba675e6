import type { Balance, Grant, Span, SpanKind, Step, Tape } from '../../world/tape.js';
import { endOf, type Minute } from './minute.js';
import { NAMES, newestLock } from './words.js';

export interface Scene {
  readonly tape: Tape;
  readonly lock: Minute['lock'];
  readonly atMs: number;
  readonly zoom: number;
  /** Whether the scale of the account may take some frames to change. */
  readonly isGliding: boolean;
}

/** From the page's styles. A worker has a colour, one for text in it, and one for text on it. */
const COLOURS = 'card ink soft line faint red ice iceink good on w0 w1 w2 t0 t1 t2 o0 o1 o2'.split(' ');
const PHONE = matchMedia('(max-width: 760px)');
const FONT = 'system-ui, -apple-system, "Segoe UI", Roboto, "Liberation Sans", sans-serif';

/** How far the scale of the account moves in each frame. */
const GLIDE = 0.14;

/** The timeline. Everything in it is also described in words on the page. */
export class Picture {
  readonly #ctx: CanvasRenderingContext2D;
  #colours: Record<string, string> = {};
  #scene!: Scene;
  #width = 0;
  #height = 0;
  /** The axis, the lane of the lock, and that of each worker. As in the page's styles. */
  #rows = [0, 0, 0];
  /** Where the present moment is. What is to the right of it lies in the future. */
  #nowX = 0;
  #perMs = 0;
  /** The balances that are in the picture. They glide. */
  readonly #range = { low: 60, high: 260, lostBefore: 0 };

  constructor(private readonly canvas: HTMLCanvasElement) {
    this.#ctx = canvas.getContext('2d') as CanvasRenderingContext2D;
    this.readColours();
  }

  /** To be called when it has become dark or light. */
  readColours(): void {
    const probe = document.body.appendChild(document.createElement('i'));
    const colourOf = (name: string): string => {
      probe.style.color = `var(--${name})`;
      return getComputedStyle(probe).color;
    };
    this.#colours = Object.fromEntries(COLOURS.map((name) => [name, colourOf(name)]));
    probe.remove();
  }

  draw(scene: Scene): void {
    this.#scene = scene;
    this.#measure();
    this.#seconds();
    this.#lockLane();
    const balances = this.#balances();
    const writes = this.#steps('writes', 'is refused');
    for (const write of writes) if (write.what === 'writes' && !write.lost) this.#drop(write);
    for (const kind of ['waits', 'frozen', 'has the lock', 'dead', 'cut off'] as const)
      for (const span of this.#spans(kind)) this.#span(span);
    this.#thoughts();
    this.#account(balances);
    if (scene.lock === 'fenced') this.#fence();
    for (const write of writes) this.#write(write);
    this.#now();
    for (const write of writes) if (write.lost) this.#loss(write);
    if (PHONE.matches) this.#names();
  }

  #measure(): void {
    const { canvas } = this;
    const ratio = Math.min(3, devicePixelRatio || 1);
    this.#width = canvas.clientWidth;
    this.#height = canvas.clientHeight;
    const [width, height] = [Math.round(this.#width * ratio), Math.round(this.#height * ratio)];
    if (canvas.width !== width || canvas.height !== height) Object.assign(canvas, { width, height });
    this.#ctx.setTransform(ratio, 0, 0, ratio, 0, 0);
    this.#ctx.clearRect(0, 0, this.#width, this.#height);
    this.#ctx.textBaseline = 'middle';
    const { atMs, zoom } = this.#scene;
    this.#rows = PHONE.matches ? [18, 50, 46] : [26, 46, 66];
    this.#perMs = (PHONE.matches ? 62 : 92 * zoom) / 1_000;
    // At first "now" moves, then the time under it.
    this.#nowX = Math.round(Math.min(this.#width * 0.74, 24 + atMs * this.#perMs));
  }

  #x(atMs: number): number {
    return this.#nowX + (atMs - this.#scene.atMs) * this.#perMs;
  }

  /** The first moment in the picture. */
  get #fromMs(): number {
    return this.#scene.atMs - this.#nowX / this.#perMs;
  }

  #laneTop(worker: number): number {
    const [axis = 0, lock = 0, lane = 0] = this.#rows;
    return axis + lock + worker * lane;
  }

  /** Top and height of the bar that shows the work of a worker. */
  #bar(worker: number): readonly [number, number] {
    const height = PHONE.matches ? 24 : 30;
    const lane = this.#rows[2] ?? 0;
    return [this.#laneTop(worker) + (lane - height) / 2 + (PHONE.matches ? 5 : 0), height];
  }

  #steps(...kinds: Step['what'][]): readonly Step[] {
    const { tape, atMs } = this.#scene;
    return tape.steps.filter(
      (step) => kinds.includes(step.what) && step.atMs <= atMs && step.atMs > this.#fromMs - 2_000,
    );
  }

  #spans(kind: SpanKind): readonly Span[] {
    const { tape, atMs } = this.#scene;
    return tape.spans.filter(
      (span) => span.kind === kind && span.fromMs <= atMs && span.toMs >= this.#fromMs,
    );
  }

  #seconds(): void {
    const { atMs } = this.#scene;
    const [axis = 0] = this.#rows;
    for (let s = Math.max(0, Math.ceil(this.#fromMs / 1_000)); s * 1_000 <= atMs; s += 1) {
      const x = this.#x(s * 1_000);
      this.#box(Math.round(x), axis, 1, this.#height, 0, 'line');
      if (x < this.#nowX - 22) this.#text(`${s} s`, x, axis / 2 + 1, 'soft', 11, 500, 'center');
    }
    for (let i = 0; i <= 3; i += 1) this.#box(0, this.#laneTop(i), this.#width, 1, 0, 'line');
  }

  /** Whose the lock is for its server, and until when. */
  #lockLane(): void {
    const { tape, atMs, lock } = this.#scene;
    const [axis = 0, height = 0] = this.#rows;
    const h = PHONE.matches ? 20 : 28;
    const y = axis + height - h - 9;
    for (const grant of tape.grants) {
      const { worker, no, fromMs, deadMs = Infinity } = grant;
      const endMs = endOf(grant, atMs);
      if (fromMs > atMs || endMs < this.#fromMs) continue;
      const [from, to] = [this.#x(fromMs), this.#x(Math.min(endMs, atMs))];
      if (endMs > atMs) this.#timeLeft(grant, endMs, y, h);
      this.#box(from, y, Math.max(2, to - from), h, 6, `w${worker}`);
      const name = lock === 'fenced' ? `${NAMES[worker]} № ${no}` : String(NAMES[worker]);
      const living = Math.min(to, this.#x(deadMs));
      this.#label(
        [name, `№ ${no}`.slice(0, lock === 'fenced' ? 9 : 0)],
        Math.max(from, 0) + 8,
        y + h / 2 + 1,
        living - 4,
        `o${worker}`,
      );
      if (deadMs >= Math.min(endMs, atMs)) continue;
      this.#stripes(this.#x(deadMs), y, to - this.#x(deadMs), h, 'soft');
      this.#tag('of a dead worker', 'dead', Math.max(this.#x(deadMs), 0) + 8, y + h / 2, to - 6);
    }
  }

  #timeLeft({ worker, fromMs }: Grant, endMs: number, y: number, h: number): void {
    const [from, end] = [this.#x(fromMs), this.#x(endMs)];
    const ctx = this.#ctx;
    ctx.globalAlpha = 0.2;
    this.#box(from, y, end - from, h, 6, `w${worker}`);
    ctx.globalAlpha = 1;
    this.#frame(from, y, end - from, h, `w${worker}`, [3, 3]);
    const left = `${((endMs - this.#scene.atMs) / 1_000).toFixed(1)} s left`;
    this.#label([left], this.#nowX + 8, y + h / 2 + 1, end - 4, `t${worker}`);
  }

  #span({ kind, worker, fromMs, toMs, no }: Span): void {
    const { tape, atMs } = this.#scene;
    const [x, end] = [this.#x(fromMs), this.#x(Math.min(toMs, atMs))];
    const [y, h] = this.#bar(worker);
    const top = this.#laneTop(worker);
    const lane = this.#rows[2] ?? 0;
    const textX = Math.max(x, 0) + 7;
    const words = PHONE.matches ? [] : [kind];
    if (kind === 'waits') this.#line(x, y + h / 2, end, y + h / 2, `w${worker}`, 2, [2, 5]);
    if (kind === 'frozen') {
      this.#box(x, top + 4, end - x, lane - 7, 6, 'ice');
      this.#label(words, textX, top + 11, end, 'iceink', 11);
    }
    if (kind === 'dead') {
      this.#box(x, top + 1, end - x, lane - 1, 0, 'faint');
      this.#label(words, textX, top + lane / 2, end, 'soft', 11);
    }
    if (kind === 'cut off') {
      this.#line(x, top + lane - 3, end, top + lane - 3, 'soft', 3, [7, 4]);
      this.#label(words, textX, top + lane - 11, end, 'soft', 11);
    }
    if (kind !== 'has the lock') return;
    this.#box(x, y, Math.max(2, end - x), h, 6, `w${worker}`);
    // It believes in a lock that another worker holds.
    const grant = tape.grants.find((one) => one.no === no);
    const late = Math.max(x, this.#x(grant ? endOf(grant, atMs) : Infinity));
    if (late >= end) return;
    this.#box(late, y, end - late, h, [0, 6, 6, 0], 'card');
    this.#stripes(late, y, end - late, h, 'red');
    this.#frame(late, y + 0.75, end - late, h - 1.5, 'red');
  }

  /** What the workers have in mind while they work. */
  #thoughts(): void {
    const { tape, atMs } = this.#scene;
    for (const { worker, atMs: readMs, balance, amount, no } of this.#steps('reads')) {
      const span = tape.spans.find(
        (one) => one.kind === 'has the lock' && one.no === no && one.worker === worker,
      );
      const grant = tape.grants.find((one) => one.no === no);
      const endMs = Math.min(span?.toMs ?? atMs, atMs, grant ? endOf(grant, atMs) : atMs);
      const [y, h] = this.#bar(worker);
      this.#label(
        [`${balance} + ${amount}`, `${balance}`],
        Math.max(0, this.#x(readMs)) + 4,
        y + h / 2 + 1,
        this.#x(endMs) - 2,
        `o${worker}`,
        13,
      );
    }
    for (const { worker, atMs: lookedMs, what } of this.#steps('looks', 'looks too late')) {
      const isHeld = what === 'looks';
      this.#text(
        isHeld ? '✓' : '✕',
        this.#x(lookedMs),
        this.#bar(worker)[0] - 8,
        isHeld ? 'good' : 'red',
        13,
        700,
        'center',
      );
    }
  }

  /** Where a balance lies. */
  #y(balance: number): number {
    const { low, high } = this.#range;
    const floor = this.#height - 26;
    return floor - ((balance - low) / (high - low)) * (floor - this.#fenceY - (PHONE.matches ? 26 : 36));
  }

  /** Where it should lie. */
  #dueY({ balance, paid }: Pick<Balance, 'balance' | 'paid'>): number {
    return this.#y(Math.max(balance, paid - this.#range.lostBefore));
  }

  get #fenceY(): number {
    return this.#laneTop(3) + (PHONE.matches ? 14 : 20);
  }

  /** Those that lie in the picture. The scale follows them. */
  #balances(): readonly Balance[] {
    const { tape, atMs, isGliding } = this.#scene;
    const steps = tape.balances.filter((step, i, all) => {
      const endMs = all[i + 1]?.atMs ?? Infinity;
      return step.atMs <= atMs && endMs >= this.#fromMs;
    });
    const [first] = steps;
    // What was lost before would only flatten the picture. The big number counts it.
    const lostBefore = first ? first.paid - first.balance : 0;
    const low = Math.min(...steps.map(({ balance }) => balance));
    const high = Math.max(...steps.map(({ paid }) => paid - lostBefore), low + 70);
    const range = this.#range;
    const share = isGliding ? GLIDE : 1;
    range.low += (low - range.low) * share;
    range.high += (high - range.high) * share;
    range.lostBefore += (lostBefore - range.lostBefore) * share;
    return steps;
  }

  #account(steps: readonly Balance[]): void {
    const { atMs } = this.#scene;
    steps.forEach(({ atMs: sinceMs, balance, paid }, i) => {
      const [x, end] = [Math.max(-5, this.#x(sinceMs)), this.#x(Math.min(steps[i + 1]?.atMs ?? atMs, atMs))];
      const [y, due] = [this.#y(balance), this.#dueY({ balance, paid })];
      if (y - due > 1) {
        this.#ctx.globalAlpha = 0.15;
        this.#box(x, due, end - x, y - due, 0, 'red');
        this.#ctx.globalAlpha = 1;
        this.#line(x, due, end, due, 'red', 1.5, [4, 4]);
      }
      this.#line(x, y, end, y, 'ink', 2.5);
      const last = steps[i - 1];
      if (last) this.#line(x, this.#y(last.balance), x, y, balance < last.balance ? 'red' : 'ink', 2.5);
    });
  }

  #fence(): void {
    const y = this.#fenceY;
    this.#box(0, y - 2, this.#nowX, 4, 0, 'ink');
    const newest = newestLock(this.#scene.tape, this.#scene.atMs);
    if (newest)
      this.#label(
        [`only № ${newest} may write`, `only № ${newest}`],
        this.#nowX + 9,
        y,
        this.#width - 4,
        'ink',
      );
  }

  /** The way of a write to the account. */
  #drop({ worker, what, lost, balance = 0, atMs }: Step): void {
    const isBad = what === 'is refused' || Boolean(lost);
    const [top, h] = this.#bar(worker);
    const from = top + h / 2;
    const to = what === 'is refused' ? this.#fenceY : this.#y(balance);
    const share = Math.min(1, (this.#scene.atMs - atMs + 4) / 14);
    this.#line(
      this.#x(atMs),
      from,
      this.#x(atMs),
      from + (to - from) * share,
      isBad ? 'red' : `w${worker}`,
      lost ? 3 : 2,
    );
  }

  #write(step: Step): void {
    const { worker, what, lost, back, balance = 0, atMs } = step;
    const x = this.#x(atMs);
    if (what === 'is refused') return this.#rejection(step);
    if (lost) this.#drop(step);
    if (this.#scene.lock === 'fenced') {
      this.#box(x - 5, this.#fenceY - 3, 10, 6, 0, 'card'); // the gate is open
      this.#box(x - 1, this.#fenceY - 3, 2, 6, 0, `w${worker}`);
    }
    this.#dot(x, this.#y(balance), lost ? 6 : 4.5, lost ? 'red' : `w${worker}`);
    if (back) this.#text(`+€${back} back`, x + 10, this.#y(balance) + 14, 'soft');
    if (lost) return;
    const all = this.#scene.tape.balances;
    const i = all.findIndex((one) => one.atMs === atMs);
    const [present, next] = [all[i], all[i + 1]];
    if (present)
      this.#label(
        [`${balance}`],
        x + 8,
        this.#dueY(present) - 10,
        Math.min(this.#x(next?.atMs ?? Infinity) - 8, this.#nowX - 3),
        'soft',
      );
  }

  #rejection(step: Step): void {
    const [x, y] = [this.#x(step.atMs), this.#fenceY];
    this.#drop(step);
    this.#dot(x, y, 9, 'red');
    this.#line(x - 3.5, y - 3.5, x + 3.5, y + 3.5, 'on', 2.5);
    this.#line(x + 3.5, y - 3.5, x - 3.5, y + 3.5, 'on', 2.5);
    const [last] = this.#steps('is refused')
      .filter(({ atMs }) => atMs < step.atMs)
      .slice(-1);
    this.#tag(`№ ${step.no} rejected`, '', x - 14, y, last ? this.#x(last.atMs) + 14 : -Infinity, 'red');
  }

  /** The reason for all this, on top of everything. */
  #loss({ lost = 0, balance = 0, atMs }: Step): void {
    const [x, y] = [this.#x(atMs), this.#y(balance)];
    const ageMs = this.#scene.atMs - atMs;
    const ctx = this.#ctx;
    if (ageMs < 900) {
      ctx.globalAlpha = 1 - ageMs / 900;
      ctx.lineWidth = 3;
      ctx.strokeStyle = this.#colours['red'] ?? '';
      ctx.beginPath();
      ctx.arc(x, y, 6 + ageMs / 22, 0, 7);
      ctx.stroke();
      ctx.globalAlpha = 1;
    }
    ctx.lineJoin = 'round';
    ctx.lineWidth = 5;
    ctx.strokeStyle = this.#colours['card'] ?? '';
    this.#text(`−€${lost}`, x + 10, y + 15, 'red', PHONE.matches ? 15 : 17, 750, 'left', true);
  }

  #now(): void {
    const [axis = 0] = this.#rows;
    this.#box(this.#nowX, axis - 4, 2, this.#height, 0, 'ink');
    this.#text('now', this.#nowX + 1, axis / 2, 'ink', 11, 650, 'center');
  }

  /** On a phone, there is no room for them beside the picture. */
  #names(): void {
    ['Whose lock is it?', ...NAMES].forEach((name, i) => {
      const y = (i ? this.#laneTop(i - 1) : (this.#rows[0] ?? 0)) + 9;
      this.#box(0, y - 7, 7 * name.length + 12, 14, 0, 'card');
      this.#text(name, 6, y, i ? `t${i - 1}` : 'soft', 12, 650);
    });
  }

  // ---- shapes

  #box(x: number, y: number, w: number, h: number, radius: number | number[], colour: string): void {
    this.#ctx.fillStyle = this.#colours[colour] ?? '';
    this.#ctx.beginPath();
    this.#ctx.roundRect(x, y, Math.max(0, w), h, radius);
    this.#ctx.fill();
  }

  #frame(x: number, y: number, w: number, h: number, colour: string, dashes: number[] = []): void {
    this.#ctx.strokeStyle = this.#colours[colour] ?? '';
    this.#ctx.lineWidth = 1.5;
    this.#ctx.setLineDash(dashes);
    this.#ctx.beginPath();
    this.#ctx.roundRect(x, y, Math.max(0, w), h, 6);
    this.#ctx.stroke();
    this.#ctx.setLineDash([]);
  }

  #stripes(x: number, y: number, w: number, h: number, colour: string): void {
    const ctx = this.#ctx;
    ctx.save();
    ctx.beginPath();
    ctx.roundRect(x, y, Math.max(0, w), h, [0, 6, 6, 0]);
    ctx.clip();
    for (let at = x - h; at < x + w; at += 9) this.#line(at, y + h, at + h, y, colour, 2.5);
    ctx.restore();
  }

  #line(
    x: number,
    y: number,
    toX: number,
    toY: number,
    colour: string,
    width: number,
    dashes: number[] = [],
  ): void {
    const ctx = this.#ctx;
    ctx.strokeStyle = this.#colours[colour] ?? '';
    ctx.lineWidth = width;
    ctx.setLineDash(dashes);
    ctx.beginPath();
    ctx.moveTo(x, y);
    ctx.lineTo(toX, toY);
    ctx.stroke();
    ctx.setLineDash([]);
  }

  #dot(x: number, y: number, radius: number, colour: string): void {
    this.#box(x - radius, y - radius, 2 * radius, 2 * radius, radius, colour);
  }

  #text(
    text: string,
    x: number,
    y: number,
    colour: string,
    size = 12,
    weight = 600,
    align: CanvasTextAlign = 'left',
    isLined = false,
  ): void {
    const ctx = this.#ctx;
    ctx.font = `${weight} ${size}px ${FONT}`;
    ctx.textAlign = align;
    if (isLined) ctx.strokeText(text, x, y);
    ctx.fillStyle = this.#colours[colour] ?? '';
    ctx.fillText(text, x, y);
  }

  #widthOf(text: string, size: number): number {
    this.#ctx.font = `600 ${size}px ${FONT}`;
    return this.#ctx.measureText(text).width;
  }

  /** The first of the texts that fits. */
  #label(texts: readonly string[], x: number, y: number, end: number, colour: string, size = 12): void {
    const text = texts.find((one) => one && x + this.#widthOf(one, size) <= end);
    if (text) this.#text(text, x, y, colour, size);
  }

  /** A text on a ground of its own. It begins at `x`, or, if it is red, ends there. `limit` is where its room ends. */
  #tag(text: string, shorter: string, x: number, y: number, limit: number, colour = 'card'): void {
    const isLeft = colour === 'red';
    const fitting = [text, shorter].find((one) => {
      const width = this.#widthOf(one, 12) + 12;
      return one && (isLeft ? x - width > limit : x + width < limit);
    });
    if (!fitting) return;
    const width = this.#widthOf(fitting, 12) + 12;
    const left = isLeft ? x - width : x;
    this.#box(left, y - 9, width, 18, 9, colour);
    this.#text(fitting, left + 6, y + 1, isLeft ? 'on' : 'ink');
  }
}
