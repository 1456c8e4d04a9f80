package globaldns

import (
	"path/filepath"
	"time"
)

// The agent connects to the server's Unix socket, and both send JSON values, one
// per line: the agent an [Update] for each change, and the server a [Status] at
// once and then every [StatusInterval]. An agent feeds only a server of its own
// build, so the format may change, except for Status.Fed and Status.Alive.

const (
	// UID is the server's user and group ID.
	UID = 64_734
	// StatusInterval is the time between two statuses.
	StatusInterval = 500 * time.Millisecond
)

// Socket returns the path of the Unix socket in the server's directory.
func Socket(dir string) string { return filepath.Join(dir, "sock") }

// Settings is everything that the server knows besides the records.
type Settings struct {
	Self     string                  `json:"self"`
	Zones    []Zone                  `json:"zones"`
	Clusters map[string]ClusterState `json:"clusters"`
	// TTL is in seconds.
	TTL   uint32 `json:"ttl"`
	Probe bool   `json:"probe,omitempty"`
	// ACMEDomain, if set, has the targets of the _acme-challenge CNAMEs.
	ACMEDomain string `json:"acmeDomain,omitempty"`
	// RateLimit is in UDP responses per second and client network. There is no
	// limit unless it is positive.
	RateLimit int `json:"rateLimit,omitempty"`
}

// Update is a change that the server applies atomically.
type Update struct {
	// Replace removes all records first. It is set, with Settings, in the first
	// update of a connection.
	Replace  bool      `json:"replace,omitempty"`
	Settings *Settings `json:"settings,omitempty"`
	Records  []*Record `json:"records,omitempty"`
	// Elsewhere has the names that only peers declare. Like Gone, it removes records.
	Elsewhere map[string]Elsewhere `json:"elsewhere,omitempty"`
	Gone      []string             `json:"gone,omitempty"`
}

// Status is the server's state.
type Status struct {
	// Fed is true once it has had an update.
	Fed bool `json:"fed,omitempty"`
	// Empty is true if it has had one, but has no records.
	Empty bool `json:"empty,omitempty"`
	// Alive lists the clusters that are alive in its settings. A restarted agent
	// uses it until its own failure detection has a result.
	Alive []string `json:"alive,omitempty"`
	// Failing lists the targets that fail their probes.
	Failing []string `json:"failing,omitempty"`
	// Responses counts by RCODE, and Answers by the cluster that was selected.
	Responses map[string]uint64 `json:"responses,omitempty"`
	Answers   map[string]uint64 `json:"answers,omitempty"`
	// Dropped and Truncated count the queries over the rate limit, and Rejected
	// the TCP connections over a limit.
	Dropped   uint64 `json:"dropped,omitempty"`
	Truncated uint64 `json:"truncated,omitempty"`
	Rejected  uint64 `json:"rejected,omitempty"`
}
