package upgrade

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"causeway/internal/intent"
	"causeway/internal/scope"
)

// peerRecord has the fields of a peer's record that are decisions.
type peerRecord struct {
	State      string      `json:"state"`
	Since      time.Time   `json:"since"`
	User       string      `json:"user"`
	FirstUser  string      `json:"firstUser"`
	Restricted bool        `json:"restricted"`
	Scope      scope.Scope `json:"scope"`
	Relay      *bool       `json:"relay"`
}

// PeerIntent returns the decisions about a peer, with those that only its record has.
//
// Before 0.5.0, there were only records. One that has no intent gives it, dated to the
// start of the connection. A cluster that was rolled back to 0.4.0 has intents, but went
// on to change only the records. Those changes were commands, and are dated now.
//
// Later releases write both in one transaction, so their intents stay unchanged.
func PeerIntent(stored, record []byte, now time.Time) ([]byte, error) {
	var decided intent.Intent
	if err := json.Unmarshal(stored, &decided); err != nil {
		return nil, err
	}
	var r peerRecord
	if err := json.Unmarshal(record, &r); err != nil {
		return nil, err
	}

	link := intent.Link{State: intent.Active, Connection: cmp.Or(r.FirstUser, r.User), User: r.User, Restricted: r.Restricted}
	switch strings.TrimPrefix(r.State, "scoped-") {
	case "joining":
		return stored, nil // A connect that fails must decide nothing.
	case "left":
		link.State = intent.Ended
	}

	switch known := decided.Link.Value; {
	case !known.Knows(link.Connection):
		decided.Connect(intent.Connection{Link: link, Since: r.Since, Scope: r.Scope, Relay: r.Relay})
	case !known.Rejects(link.Connection):
		decided.Export.Update(r.Scope.Export, now)
		decided.Import.Update(r.Scope.Import, now)
		decided.Relay.Update(r.Relay, now)
		decided.Link.Amend(known.Then(link))
	}
	return encode(decided), nil
}
