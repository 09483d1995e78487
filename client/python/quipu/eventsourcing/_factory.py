"""Makes the recorders of an application from its environment variables."""

import ssl

from eventsourcing.dcb.persistence import DCBInfrastructureFactory
from eventsourcing.persistence import InfrastructureFactory
from eventsourcing.utils import Environment, EnvType, resolve_topic, strtobool

from .._blocking import Client
from ._aggregates import (
    QuipuAggregateRecorder,
    QuipuApplicationRecorder,
    QuipuProcessRecorder,
    QuipuTrackingRecorder,
)
from ._dcb import QuipuDCBRecorder
from ._log import Log


class QuipuFactory(
    InfrastructureFactory[QuipuTrackingRecorder], DCBInfrastructureFactory[QuipuTrackingRecorder]
):
    """Serves `Application` and `DCBApplication`. A recorder's topic is PREFIX + NAME.PURPOSE."""

    def __init__(self, env: Environment | EnvType | None) -> None:
        super().__init__(env)
        authority = self.env.get("QUIPU_TLS_AUTHORITY")
        self.client = Client(
            self.env.get("QUIPU_URL"),
            user=self.env.get("QUIPU_USER") or None,
            password=self.env.get("QUIPU_PASSWORD", ""),
            token=self.env.get("QUIPU_TOKEN") or None,
            ssl=ssl.create_default_context(cafile=authority) if authority else None,
            timeout=float(self.env.get("QUIPU_TIMEOUT_SECONDS") or 30),
        )

    def aggregate_recorder(self, purpose: str = "events") -> QuipuAggregateRecorder:
        return self._recorder(QuipuAggregateRecorder, purpose)

    def application_recorder(self) -> QuipuApplicationRecorder:
        kind = self._class(self.APPLICATION_RECORDER_TOPIC, QuipuApplicationRecorder)
        return self._recorder(kind, "events")

    def process_recorder(self) -> QuipuProcessRecorder:
        kind = self._class(self.PROCESS_RECORDER_TOPIC, QuipuProcessRecorder)
        return self._recorder(kind, "events")

    def tracking_recorder(
        self, tracking_recorder_class: type[QuipuTrackingRecorder] | None = None
    ) -> QuipuTrackingRecorder:
        kind = self._class(
            self.TRACKING_RECORDER_TOPIC, QuipuTrackingRecorder, tracking_recorder_class
        )
        return self._recorder(kind, "tracking")

    def dcb_recorder(self) -> QuipuDCBRecorder:
        return self._recorder(QuipuDCBRecorder, "dcb")

    def close(self) -> None:
        self.client.close()

    def _class[R: Log](self, variable: str, base: type[R], given: type[R] | None = None) -> type[R]:
        named = self.env.get(variable)
        kind: type[R] = given or (resolve_topic(named) if named else base)
        if not issubclass(kind, base):
            raise TypeError(
                f"{kind.__name__} is not a {base.__name__}; "
                f"name its own module in {self.env.create_keys(self.PERSISTENCE_MODULE)[0]}"
            )
        return kind

    def _recorder[R: Log](self, kind: type[R], purpose: str) -> R:
        name = self.env.name.lower() or "stored"
        recorder = kind(self.client, f"{self.env.get('QUIPU_TOPIC_PREFIX', '')}{name}.{purpose}")
        if strtobool(self.env.get("CREATE_TABLE") or "yes"):
            recorder.create_topic()
        return recorder
