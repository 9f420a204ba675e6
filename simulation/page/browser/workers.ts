import type { Act } from '../../world/story.js';
import type { Tape } from '../../world/tape.js';
import { byId, make, put } from './elements.js';
import { endOf } from './minute.js';
import { isInside, NAMES, spanAt } from './words.js';

interface Row {
  readonly state: HTMLElement;
  readonly stop: HTMLButtonElement;
  readonly kill: HTMLButtonElement;
  readonly cut: HTMLButtonElement;
}

/** The workers, with what can be done to them. */
export class Workers {
  readonly #rows: readonly Row[];
  #isOn = (_: 'frozen' | 'cut off', __: number): boolean => false;

  constructor(act: (worker: number, what: Act['what']) => void) {
    this.#rows = NAMES.map((name, worker) => {
      const row = make(
        'div',
        'worker',
        `<header><b>${name}</b> <span></span></header><div class="do"><button class="stop" aria-keyshortcuts="${worker + 1}">Freeze<kbd aria-hidden="true">${worker + 1}</kbd></button><button>Kill</button><button>Cut off</button></div>`,
      );
      row.role = 'group';
      row.ariaLabel = name;
      byId('workers').append(row);
      const [stop, kill, cut] = row.querySelectorAll('button') as unknown as HTMLButtonElement[];
      if (!stop || !kill || !cut) throw new Error('A worker has three buttons.');
      stop.onclick = () => act(worker, this.#isOn('frozen', worker) ? 'wake' : 'stop');
      kill.onclick = () => act(worker, 'kill');
      cut.onclick = () => act(worker, this.#isOn('cut off', worker) ? 'mend' : 'cut');
      return { state: row.querySelector('span') as HTMLElement, stop, kill, cut };
    });
  }

  /** As if the user had pressed the first button of a worker. */
  press(worker: number): void {
    this.#rows[worker]?.stop.click();
  }

  /**
   * @param acts what was done by hand
   * @param hints whether the button that breaks it stands out
   */
  show(
    tape: Tape,
    atMs: number,
    { acts, canAct, hints }: { acts: readonly Act[]; canAct: boolean; hints: boolean },
  ): void {
    this.#isOn = (kind, worker) => spanAt(tape, kind, worker, atMs) !== undefined;
    this.#rows.forEach(({ state, stop, kill, cut }, worker) => {
      const [frozen, isCut] = [spanAt(tape, 'frozen', worker, atMs), this.#isOn('cut off', worker)];
      const isFrozen = frozen !== undefined;
      const isByHand = acts.some((act) => act.machine === worker && act.atMs === frozen?.fromMs);
      const isDead = spanAt(tape, 'dead', worker, atMs) !== undefined;
      const lock = spanAt(tape, 'has the lock', worker, atMs);
      const grant = lock && tape.grants.find(({ no }) => no === lock.no);
      const isLate = Boolean(grant && endOf(grant, atMs) <= atMs);
      const isWaiting = spanAt(tape, 'waits', worker, atMs) !== undefined;
      const isOwn = tape.grants.some(
        (one) => one.worker === worker && (one.deadMs ?? atMs) < atMs && endOf(one, atMs) > atMs,
      );
      const about = isLate
        ? 'lock expired'
        : lock
          ? 'has the lock'
          : isWaiting
            ? isOwn
              ? 'restarted, waits for its old lock'
              : 'waits'
            : '';
      put(
        state,
        isDead
          ? 'dead'
          : isFrozen
            ? `${isByHand ? 'you froze it' : 'froze by itself'}${about && `, ${about}`}`
            : about,
      );
      state.classList.toggle('late', isLate);
      turn(stop, isFrozen, 'Wake', 'Freeze');
      turn(cut, isCut, 'Connect', 'Cut off');
      const others = NAMES.some((_, other) => other !== worker && isInside(tape, other, atMs));
      stop.classList.toggle('hint', hints && (isFrozen ? isLate && others : Boolean(lock) && !isLate));
      for (const button of [stop, kill, cut]) button.disabled = !canAct || isDead;
    });
  }
}

function turn(button: HTMLButtonElement, isOn: boolean, on: string, off: string): void {
  if (button.dataset['on'] === String(isOn)) return;
  button.dataset['on'] = String(isOn);
  (button.firstChild as Text).data = isOn ? on : off;
}
