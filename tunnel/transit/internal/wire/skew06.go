package wire

import "strings"

// This file has what is sent or read only because of 0.6.0.

// flagWholeHandshakes is set in every hello and welcome. Without it, 0.6.0 computes the
// tags of WireGuard's handshakes differently.
const flagWholeHandshakes = 1

// AnnouncesHubs is the value of [Greeting.Hubs]. 0.6.0 relays no stream over a link
// whose other end lacks it.
const AnnouncesHubs = true

// noOfferText is how 0.6.0 recognizes [ErrNoOffer].
const noOfferText = "accepts no new cluster through the hub"

// noOfferFrom06 recognizes it if a transit node of 0.6.0 on the way has passed on only the text.
func noOfferFrom06(text string) bool { return strings.Contains(text, noOfferText) }
