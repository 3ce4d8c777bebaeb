"""What the handlers share: listeners, access control, request bodies, errors, forwarding and the OpenAPI
description."""
