"""Sends alert notifications. Start with `notifier`, which passes each `notice` to one `channel` per receiver.

A channel's `outbox` decides which notices are sent and in what order. The channel retries them, and `webhook`,
`command` or `mail` sends one. A receiver that hangs delays only its own channel.
"""
