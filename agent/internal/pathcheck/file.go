package pathcheck

import (
	"encoding/json"
	"log/slog"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/identity"
)

// savedNode is an unreachable node in the state file. A restarted agent would
// otherwise put its backends back in service until it has probed again.
type savedNode struct {
	Node  identity.NodeName `json:"node"`
	Since time.Time         `json:"since"`
}

// failedNodes returns when each unreachable node failed.
func failedNodes(verdicts map[identity.NodeName]Verdict) map[identity.NodeName]time.Time {
	failed := map[identity.NodeName]time.Time{}
	for name, v := range verdicts {
		if !v.Since.IsZero() {
			failed[name] = v.Since
		}
	}
	return failed
}

// save writes the file, which exists only while a node is unreachable.
func save(path string, failed map[identity.NodeName]time.Time) error {
	if len(failed) == 0 {
		return statefile.Remove(path)
	}
	var nodes []savedNode
	for name, since := range failed {
		nodes = append(nodes, savedNode{name, since})
	}
	data, err := json.Marshal(nodes)
	if err != nil {
		return err
	}
	return statefile.Save(path, data)
}

func load(path string, log *slog.Logger) (failed map[identity.NodeName]time.Time) {
	var nodes []savedNode
	_, _ = statefile.Load("unreachable.json", path, log, statefile.JSON(&nodes))

	failed = map[identity.NodeName]time.Time{}
	for _, n := range nodes {
		failed[n.Node] = n.Since
	}
	return failed
}
