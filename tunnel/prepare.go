package tunnel

import (
	"context"
	"os"
	"sync"
	"time"

	"causeway/identity"
)

// PrepareWireGuard begins to make the devices that a node has lost, such as by
// a boot, while the caller does other things: a process in user space takes as
// long to start as the data path to load. Call wait before OpenWireGuard, which
// takes the devices over.
//
// Until then they are down and have no key, so nothing passes them. A device
// that is there is not touched, and a node without keys gets none. What goes
// wrong is not told: OpenWireGuard meets it again, and says so.
func PrepareWireGuard(ctx context.Context, cfg WireGuardConfig) (wait func()) {
	w, err := newWireGuard(cfg)
	if err != nil {
		return func() {}
	}
	var work sync.WaitGroup
	work.Go(func() {
		defer w.letGo()
		for number := range uint8(identity.TunnelSlots) {
			if _, err := os.Stat(keyFile(w.cfg.StateDir, number)); err != nil {
				continue
			}
			s := &slot{number: number, name: w.cfg.deviceName(number)}
			if link, err := w.findDevice(s); link == nil && err == nil {
				_, _ = w.ensureDevice(ctx, s, time.Now())
			}
		}
	})
	return work.Wait
}
