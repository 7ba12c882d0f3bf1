"""Django's cache, and both channel layers of channels_redis."""

import asyncio
import logging

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from django.conf import settings
from django.core.cache import cache
from steps import OTHER_URL, TAG, URL, run

CACHE = {"LOCATION": URL, "KEY_PREFIX": TAG, "OPTIONS": {"socket_timeout": None}}
settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", **CACHE}})
loop, stored = asyncio.new_event_loop(), {}
# At the exit it would repeat the errors of a fault, behind the summary.
logging.getLogger("asyncio").disabled = True


async def chat(name: str, number: int):
    room, message = f"room{number}", {"type": "chat", "number": number}
    # The members are in different processes, as far as the layer knows.
    members = [(layer, await layer.new_channel()) for layer in layers[name]]
    for layer, channel in members:
        await layer.group_add(room, channel)
    received = asyncio.gather(*(layer.receive(channel) for layer, channel in members))
    try:
        await layers[name][0].group_send(room, message)
        # This layer does not wait for the reply to its SUBSCRIBE.
        while name == "pubsub" and not (await asyncio.wait([received], timeout=0.2))[0]:
            await layers[name][0].group_send(room, message)
        assert await received == [message, message]
    finally:
        received.cancel()


def step(number):
    page, count = f"page{number}", f"count{number}"
    cache.set_many({page: ["text", number], count: number}, 3600)
    assert cache.incr(count) == number + 1 and not cache.add(page, "other") and cache.touch(page, 7200)
    stored.update({page: ["text", number], count: number + 1})
    for name in layers:
        loop.run_until_complete(chat(name, number))


async def close():
    for layer in layers["pubsub"]:
        await layer.flush()


layers = {
    name: [layer(hosts=[{"address": url, "socket_timeout": None}], prefix=f"{TAG}asgi") for url in (URL, OTHER_URL)]
    for name, layer in {"queues": RedisChannelLayer, "pubsub": RedisPubSubChannelLayer}.items()
}
steps = run(step)
assert cache.get_many(stored) == stored
cache.delete_many(stored)
assert not cache.get_many(stored)
loop.run_until_complete(close())
print(f"{len(stored)} values cached, {steps} messages to groups by {' and '.join(layers)}")
