"""The requests with which Jedis, Lettuce and Spring begin, and patterns for the replies. Written by hand, not recorded."""

import re

from harness import Client, ReplyError, info
from steps import URL, run

JEDIS = r"""
CLIENT SETNAME app                                  => OK
CLIENT SETINFO LIB-NAME jedis                       => OK
CLIENT SETINFO LIB-VER 5.2.0                        => OK
SELECT 1                                            => OK
PING                                                => PONG
ROLE                                                => \[b'master', \d+, \[.*\]\]
PSETEX cache::user 600000 value                     => OK
GET cache::user                                     => b'value'
QUIT                                                => OK
"""
# Lettuce's handshake, the health indicator, Spring Session's listener, and a script that is not loaded yet.
SPRING = r"""
HELLO 3 SETNAME app                                 => .*b'version': b'7.*b'proto': 3, b'id': \d+, b'mode'.*b'role': b'master'.*
CLIENT SETINFO lib-name Lettuce                     => OK
CLIENT SETINFO lib-ver 6.4.1.RELEASE/e4d9a61        => OK
INFO server                                         => .*redis_version:7.*
CONFIG GET notify-keyspace-events                   => \{b'notify-keyspace-events': .*
CONFIG SET notify-keyspace-events Egx               => OK
HMSET spring:session:sessions:1 lastAccessedTime 1  => OK
PEXPIRE spring:session:sessions:1 2100000           => 1
HGETALL spring:session:sessions:1                   => \{b'lastAccessedTime': b'1'\}
EVALSHA 0000000000000000000000000000000000000000 0  => NOSCRIPT.*
EVAL return(1) 0                                    => 1
PSUBSCRIBE spring:session:event:0:created:*         => \[b'psubscribe', .*, 1\]
SUBSCRIBE __keyevent@0__:expired                    => \[b'subscribe', .*, 2\]
"""


def step(_):
    for transcript in (JEDIS, SPRING):
        with Client(PORT, 120) as client:
            for request, pattern in (line.split("=> ") for line in transcript.strip().splitlines()):
                reply = client.pipeline([request.split()])[0]
                if not re.fullmatch(pattern, str(reply)) and not (LACKS_SETINFO and "SETINFO" in request):
                    raise reply if isinstance(reply, ReplyError) else AssertionError(f"{request.strip()}: {reply}")


PORT = int(URL.rsplit(":", 1)[1])
LACKS_SETINFO = info(Client(PORT), "server")["redis_version"].startswith("7.0")
print(f"{run(step)} handshakes of each")
