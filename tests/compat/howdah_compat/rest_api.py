"""Sends REST requests and reads the metrics."""

import json
import re
import urllib.error
import urllib.request
from typing import Any, NamedTuple

from howdah_compat.contract import Metric
from howdah_compat.process import WAIT_LIMIT

NO_RESPONSE = 0


class Response(NamedTuple):
    code: int
    content_type: str
    body: str


def send(
    url: str,
    method: str = "GET",
    body: Any = None,
    token: str | None = None,
    authorization: str | None = None,
) -> Response:
    """Sends a request. A body that is not of type bytes is sent as JSON."""
    data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, method=method, data=data)
    if token:
        authorization = f"Bearer {token}"
    if authorization:
        request.add_header("Authorization", authorization)
    try:
        with urllib.request.urlopen(request, timeout=WAIT_LIMIT) as response:
            content_type = response.headers.get_content_type()
            return Response(response.status, content_type, response.read().decode())
    except urllib.error.HTTPError as error:
        return Response(error.code, error.headers.get_content_type(), error.read().decode())
    except OSError as error:
        return Response(NO_RESPONSE, "", str(error))


def parse_metrics(text: str) -> dict[str, Metric]:
    """Parses the Prometheus format. The samples of a histogram belong to its base name."""
    types = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    labels: dict[str, set[str]] = {name: set() for name in types}
    for name, pairs in re.findall(r"^([^#{ \n]+)(?:\{(.*)\})? ", text, re.MULTILINE):
        base = re.sub(r"_(bucket|sum|count)$", "", name)
        family = base if types.get(base) == "histogram" else name
        labels.setdefault(family, set()).update(re.findall(r'(\w+)="', pairs))
    return {
        name: {"type": types.get(name, "untyped"), "labels": sorted(names - {"le"})}
        for name, names in labels.items()
    }
