package l7

import (
	"fmt"
	"os"
	"path/filepath"

	"causeway/internal/unroot"
	"causeway/lb/l7/state"
)

// applyKeys applies the latest keys for TLS inspection. It drops root before it
// accepts the first, and otherwise tries again with the next update.
func (p *proxy) applyKeys(updates []state.Update) error {
	for _, u := range updates {
		if u.Keys != nil {
			p.nextKeys = u.Keys
		}
	}
	if p.nextKeys == nil {
		return nil
	}
	if !p.nextKeys.Empty() && p.cfg.KeysUser != 0 && os.Geteuid() == 0 {
		if err := p.dropRoot(); err != nil {
			return fmt.Errorf("TLS inspection is unavailable, because the proxy does not use keys as root: %w", err)
		}
	}
	p.keys.Apply(p.nextKeys)
	p.nextKeys = nil
	return nil
}

// dropRoot first opens everything that needs root. That includes the DNS
// sockets, which are open by now: the next proxy starts as root, and can only
// share their port if they belong to the same user.
func (p *proxy) dropRoot() error {
	if err := p.gate.Open(); err != nil {
		return err
	}
	// The directories above the agent's socket are closed to other users.
	if err := os.Chdir(filepath.Dir(p.cfg.Agent)); err != nil {
		return err
	}
	if err := unroot.Switch(p.cfg.KeysUser); err != nil {
		return err
	}
	p.cfg.Log.Info("dropped root before accepting keys for TLS inspection", "uid", p.cfg.KeysUser)
	return nil
}
