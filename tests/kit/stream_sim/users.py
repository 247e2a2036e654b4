"""Who uses the service, by the letter of the slot."""

from tests.kit.stream_sim.guests import GuestUser
from tests.kit.stream_sim.kafka import KafkaProducerUser, KafkaReaderUser
from tests.kit.stream_sim.listeners import ConsumerUser, SubscriberUser
from tests.kit.stream_sim.operators import BroadcasterUser, OperatorUser
from tests.kit.stream_sim.senders import DeleterUser, ProducerUser

User = (
    ProducerUser | DeleterUser | ConsumerUser | SubscriberUser | OperatorUser | BroadcasterUser
    | KafkaProducerUser | KafkaReaderUser | GuestUser
)  # fmt: skip
USERS: dict[str, type[User]] = {
    "p": ProducerUser, "d": DeleterUser, "r": ConsumerUser, "s": SubscriberUser,
    "o": OperatorUser, "b": BroadcasterUser, "k": KafkaProducerUser, "g": KafkaReaderUser,
    "v": GuestUser,
}  # fmt: skip
FINISHES = "sb"  # in the end there is one of these, whatever befell the one before
