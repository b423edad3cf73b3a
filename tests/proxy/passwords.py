"""Hashes of one password, as Apache's htpasswd 2.4 and OpenSSL wrote them."""

from __future__ import annotations

import base64

PASSWORD = "pä55 wörd"
HASHES = {
    "2y": "$2y$04$IG3h8FNicQQyuzF40uDP1O9jrEmwTaim8aNZkXhoTWIkQ8ROL1tc2",
    "apr1": "$apr1$qOma2Aj3$K2f9TEvUONeYFiZJ0otw70",
    "sha": "{SHA}As0pTpDUrT6MomDkwQX1t/mAZD0=",
    "sha256": "$5$AluM1/SVhxr0H9YS$tI0hEyOYuX5pHqXp..RjyQo5KDsfTeXSvGVBUQ1zmTA",
    "sha512": "$6$rounds=1000$TSbGiAC.ztdfPiLS$"
    "Wgo4S/.HFXKk2eH6MLwmyMTxo4Gn6Vpi.MjHiw56j2Txz/rtrLs1aEuhGts2tJ7UiD6eQJmxWnDssGJL9lvJ.1",
    "des": "{CRYPT}YrlnGcyRZYfOg",
    "md5": "$1$1kljQ/Tu$2jJoSOtpq9wA7wz05VLma1",
    "ssha": "{SSHA}FsjIGd2rcnCNB1XSjvCAy8iKY61zYWx0",
}
HASHES |= {
    "2a": HASHES["2y"].replace("$2y$", "$2a$"),
    "2b": HASHES["2y"].replace("$2y$", "$2b$"),
    "label": HASHES["apr1"].replace("$", "$$"),
    "caddy": base64.b64encode(HASHES["2y"].encode()).decode(),
}
