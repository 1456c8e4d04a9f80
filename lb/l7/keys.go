package l7

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"causeway/internal/unroot"
	"causeway/lb/l7/gate"
	"causeway/lb/l7/internal/inspect"
	"causeway/lb/l7/state"
	"causeway/policy/inspection"
)

// keyLoader passes the agent's keys for TLS inspection to the proxy. Only the
// feed's goroutine uses it.
type keyLoader struct {
	keys  *inspect.Keys
	gate  *gate.Gate
	user  int    // Config.KeysUser
	agent string // path of the agent's socket
	log   *slog.Logger

	next *inspection.Keys // not applied yet
}

// apply applies the latest keys for TLS inspection. It drops root before it
// accepts the first, and otherwise tries again with the next update.
func (k *keyLoader) apply(updates []state.Update) error {
	for _, u := range updates {
		if u.Keys != nil {
			k.next = u.Keys
		}
	}

	if k.next == nil {
		return nil
	}

	if !k.next.Empty() && k.user != 0 && os.Geteuid() == 0 {
		if err := k.dropRoot(); err != nil {
			return fmt.Errorf("TLS inspection is unavailable, because the proxy does not use keys as root: %w", err)
		}
	}

	k.keys.Apply(k.next)
	k.next = nil
	return nil
}

// dropRoot first opens everything that needs root. That includes the DNS
// sockets, which are open by now: the next proxy starts as root, and can only
// share their port if they belong to the same user.
func (k *keyLoader) dropRoot() error {
	if err := k.gate.Open(); err != nil {
		return err
	}
	// The directories above the agent's socket are closed to other users.
	if err := os.Chdir(filepath.Dir(k.agent)); err != nil {
		return err
	}
	if err := unroot.Switch(k.user); err != nil {
		return err
	}
	k.log.Info("dropped root before accepting keys for TLS inspection", "uid", k.user)
	return nil
}
