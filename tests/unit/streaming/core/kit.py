"""A pchannel in memory over the real functions: what an owner would write, and what readers would see."""

from dataclasses import dataclass, field

from msgspec import structs

from woodpecker.streaming.core.batch_meta import BatchMeta, Body, Close, Create, TableLimits, Term
from woodpecker.streaming.core.features import FIRST
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.write.admission import (
    Admit,
    Asked,
    Pressure,
    Refuse,
    Repeat,
    data_meta,
    judge,
    meta_of,
)
from woodpecker.streaming.core.write.ticks import next_limit, start_of_term
from woodpecker.streaming.settings import DEFAULTS, StreamSettings

STEP_US = 5_000_000


@dataclass
class Pchannel:
    """The log so far, folded, with payloads by batch."""

    clock_us: int = 1_000_000
    settings: StreamSettings = DEFAULTS
    limits: TableLimits = field(default_factory=TableLimits)
    features: int = FIRST
    fold: Fold = field(default_factory=Fold)
    log: list[BatchMeta] = field(default_factory=list)
    payloads: list[list[bytes]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.take_over()

    @property
    def tick(self) -> int:
        return max(self.fold.last_tick + 1, self.clock_us)

    def put(self, meta: BatchMeta, payloads: list[bytes] | None = None) -> BatchMeta:
        self.fold.apply(meta)
        self.log.append(meta)
        self.payloads.append([b""] * meta.count if payloads is None else payloads)
        return meta

    def limit(self, last_tick: int) -> int:
        return next_limit(
            limit=self.fold.limit, last_tick=last_tick, clock_us=self.clock_us, step_us=STEP_US
        )

    def control(
        self, body: Body, *, vcid: int = 0, tick: int | None = None, term: int = 0
    ) -> BatchMeta:
        tick = self.tick if tick is None else tick
        limit = tick + 1 if isinstance(body, Close) else self.limit(tick)
        return self.put(meta_of(self.fold, body, tick=tick, limit=limit, vcid=vcid, term=term))

    def take_over(self) -> BatchMeta:
        tick = start_of_term(
            limit=self.fold.limit, last_tick=self.fold.last_tick, clock_us=self.clock_us
        )
        term = self.fold.term + 1
        body = Term(incarnation=f"node-{term}", features=self.features, limits=self.limits)
        return self.control(body, tick=tick, term=term)

    def create(self, vcid: int) -> BatchMeta:
        return self.control(Create(name=f"ch{vcid}"), vcid=vcid)

    def judge(self, asked: Asked, pressure: Pressure | None = None) -> Admit | Repeat | Refuse:
        pressure = Pressure() if pressure is None else pressure
        return judge(self.fold, asked, tick=self.tick, pressure=pressure, settings=self.settings)

    def send(self, asked: Asked, pressure: Pressure | None = None) -> BatchMeta | Repeat | Refuse:
        verdict = self.judge(asked, pressure)
        if not isinstance(verdict, Admit):
            return verdict
        tick = self.tick
        meta = data_meta(self.fold, verdict, tick=tick, limit=self.limit(tick + verdict.count - 1))
        return self.put(meta, [b"%d" % (meta.seq + index) for index in range(meta.count)])

    def asked(self, producer: str = "p", *, vcid: int = 1, count: int = 1, **more: object) -> Asked:
        """The producer's next batch, as an anonymous one unless it has an epoch."""
        session = self.fold.sessions.get(producer)
        asked = Asked(
            producer=producer,
            epoch=0 if session is None else session.epoch,
            sequence=0 if session is None else session.last_sequence + 1,
            vcid=vcid,
            count=count,
            size_bytes=10 * count,
            largest_bytes=10,
            grant_tick=self.tick,
        )
        return structs.replace(asked, **more)  # type: ignore[arg-type]
