package wireguard

import (
	"context"
	"os"
	"sync"
	"time"

	"causeway/identity"
)

// Prepare recreates missing devices in the background, for example
// after a reboot, because userspace WireGuard takes as long to start as the
// datapath takes to load. Call wait before [Open], which adopts the
// devices.
//
// Until then they are down and have no key, so they pass no traffic. Existing
// devices are untouched, and a node without keys gets none. Errors are ignored,
// since OpenWireGuard encounters and reports them again.
func Prepare(ctx context.Context, cfg Config) (wait func()) {
	w, err := newWireGuard(cfg)
	if err != nil {
		return func() {}
	}
	var work sync.WaitGroup
	work.Go(func() {
		defer w.release()
		for number := range uint8(identity.TunnelSlots) {
			if _, err := os.Stat(keyFile(w.cfg.StateDir, number)); err != nil {
				continue
			}
			l := &w.bareSlot(number).link
			if link, err := l.find(); link == nil && err == nil {
				_, _ = l.ensure(ctx, time.Now())
			}
		}
	})
	return work.Wait
}
