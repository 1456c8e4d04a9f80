package egress

import (
	"strings"

	"causeway/tunnel/transit"
)

// This file has what is read only for agents of 0.6.0.

// noOfferFrom06 recognizes [transit.ErrNoOffer] in the response of an agent of 0.6.0,
// which has no code for it.
func noOfferFrom06(text string) bool { return strings.Contains(text, transit.ErrNoOffer.Error()) }
