package peering

import (
	"time"

	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
)

// Stage is a phase of Connect.
type Stage string

const (
	StagePreflight Stage = "preflight" // nothing is written yet
	StagePlan      Stage = "plan"      // describes the planned changes
	StageJoin      Stage = "join"      // certificates are exchanged
	StageVerify    Stage = "verify"    // packets are sent both ways
	// StageRenumber means that the local cluster is switching to a new ID and
	// its agents are restarting. Retry with the same token, which has not been
	// consumed.
	StageRenumber Stage = "renumber"
	StageDone     Stage = "done"
	StageUndo     Stage = "undo" // changes are rolled back after a failure
)

// Event is a progress update from Connect.
type Event struct {
	Stage Stage `json:"stage"`
	// Peer is the cluster that the event concerns, or empty if not yet known.
	Peer  string           `json:"peer,omitempty"`
	Check *peercheck.Check `json:"check,omitempty"`
	Text  string           `json:"text,omitempty"`
	At    time.Duration    `json:"at"` // time since Connect started
	// Notice marks a Text that even a summary should show.
	Notice bool `json:"notice,omitempty"`
	// Path is set with StageDone.
	Path records.PathChoice `json:"path,omitempty"`
	// Repaired is set with StageDone if an existing connection got new addresses. The
	// token is then unused.
	Repaired bool `json:"repaired,omitempty"`
}
