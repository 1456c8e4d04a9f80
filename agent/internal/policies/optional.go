package policies

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"causeway/policy"
)

// markOptional keeps the marker that lets pods start while the agent is down. It
// exists only while the primary CNI plugin reads every enforced policy, since
// any other may select the next pod, and not if that pod's traffic must be encrypted.
func (e *enforcer) markOptional() {
	if e.cfg.OptionalMarker == "" {
		return
	}
	needed := e.enforcesInCluster()
	if err := setMarker(e.cfg.OptionalMarker, e.cfg.NoTransit && !needed && !e.cfg.Node.EncryptsPods); err != nil {
		e.cfg.Log.Error("failed to record whether pods may start without the agent", "error", err)
	}
}

// enforcesInCluster reports whether any enforced policy is not left to the primary CNI plugin.
func (e *enforcer) enforcesInCluster() bool {
	return slices.ContainsFunc(policy.Enforced(e.state.policies), func(p *policy.Policy) bool {
		return p != e.catalog.exemptions.resolved && !e.state.primary.handles(p)
	})
}

func setMarker(path string, present bool) error {
	if present {
		return os.WriteFile(path, nil, 0o600)
	}
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Shared reports whether this node enforces a policy of another cluster, or a guard. Only etcd
// tells which pods those select. known is false while it may have missed one.
func (p *Policies) Shared() (enforced, known bool) {
	now := p.applied.Load()
	enforced = slices.ContainsFunc(now.policies, func(p *policy.Policy) bool { return (p.Guest && !p.Audit) || p.IsGuard() })
	return enforced, enforced || (now.entries != nil && p.enforcer.allSynced())
}
