package records

import (
	"fmt"
	"slices"
	"strings"

	"causeway/identity"
)

// PathChoice is a value of connect --path. Empty means ChooseAuto.
type PathChoice string

// Check rejects an unknown choice.
func (c PathChoice) Check() error {
	if c != "" && !slices.Contains(PathChoices, c) {
		return fmt.Errorf("invalid path %.40q: use auto, direct, public, transit, transit-udp or transit-tcp",
			string(c))
	}
	return nil
}

func (c PathChoice) IsAuto() bool { return c == "" || c == ChooseAuto }

// Path returns the value stored in a record, which is empty for the direct
// path.
func (c PathChoice) Path() identity.Path {
	switch c {
	case ChoosePublic:
		return identity.PathPublic
	case ChooseTransit, ChooseTransitUDP, ChooseTransitTCP:
		return identity.PathTransit
	}
	return ""
}

func (c PathChoice) ByTransit() bool { return c.Path() == identity.PathTransit }

func (c PathChoice) Transport() string {
	_, transport, _ := strings.Cut(string(c), "-")
	return transport
}

// Allows reports whether other is c or a narrower choice.
func (c PathChoice) Allows(other PathChoice) bool {
	return c.IsAuto() || c == other || (c == ChooseTransit && other.ByTransit())
}

// Narrowed returns the choice that satisfies both, if there is one.
func (c PathChoice) Narrowed(other PathChoice) (PathChoice, bool) {
	if c.Allows(other) {
		return other, true
	}
	return c, other.Allows(c)
}

// The choices. ChooseAuto takes the first of direct, public and transit that works.
const (
	ChooseAuto       PathChoice = "auto"
	ChooseDirect     PathChoice = "direct"
	ChoosePublic     PathChoice = "public"
	ChooseTransit    PathChoice = "transit"
	ChooseTransitUDP PathChoice = "transit-udp"
	ChooseTransitTCP PathChoice = "transit-tcp"
)

// PathChoices lists the valid choices.
var PathChoices = []PathChoice{
	ChooseAuto, ChooseDirect, ChoosePublic, ChooseTransit, ChooseTransitUDP, ChooseTransitTCP,
}

// Choice returns the narrowest choice that the record's path satisfies.
func (p *Peer) Choice() PathChoice {
	switch {
	case !p.Path.Indirect():
		return ChooseDirect
	case p.Transit != nil && p.Transit.Transport != "":
		return ChooseTransit + "-" + PathChoice(p.Transit.Transport)
	}
	return PathChoice(p.Path)
}
