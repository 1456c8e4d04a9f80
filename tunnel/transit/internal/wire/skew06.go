package wire

// This file has what is sent only because 0.6.0 reads it.

// flagWholeHandshakes is set in every hello and welcome. Without it, 0.6.0 computes the
// tags of WireGuard's handshakes differently.
const flagWholeHandshakes = 1

// AnnouncesHubs is the value of [Greeting.Hubs]. 0.6.0 relays no stream over a link
// whose other end lacks it.
const AnnouncesHubs = true
