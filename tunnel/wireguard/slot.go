package wireguard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/upkeep"
)

// errPermanent matches errors that retrying cannot fix.
var errPermanent = errors.New("permanent error")

// permanentError makes an error match errPermanent without changing its text.
type permanentError struct{ error }

func (h permanentError) Unwrap() error        { return h.error }
func (h permanentError) Is(target error) bool { return target == errPermanent }

// slot is a key and its device. WireGuard.mu guards it.
type slot struct {
	number  uint8
	private wgtypes.Key
	public  identity.WireGuardKey
	created time.Time

	link    slotLink
	routing slotRouting
	control control
	tap     tap // open at the end of a key rotation

	newKey    bool  // the key is new, so no peer has a session with it
	ready     bool  // fully configured, as far as is known
	wasReady  bool  // was ready once, so later changes count as repairs
	fresh     bool  // just created or adopted, so changes are not repairs
	problem   error // why it is not ready
	retry     time.Time
	checked   time.Time     // time of the last full check
	checkCost time.Duration // duration of that check
	suspect   bool          // a netlink event suggests damage

	// repairs tracks external changes by kind. No repair runs before backoffUntil.
	repairs      map[string]*upkeep.RepairHistory
	backoffUntil time.Time

	sessions map[identity.WireGuardKey]*session
	polls    pollSchedule
	retries  retryLoad
}

func (w *WireGuard) newSlot(number uint8, private wgtypes.Key, made time.Time) *slot {
	s := w.bareSlot(number)
	s.private, s.public, s.created = private, identity.WireGuardKey(private.PublicKey()), made
	return s
}

// bareSlot returns a slot without a key, which can create and remove its device.
func (w *WireGuard) bareSlot(number uint8) *slot {
	name := w.cfg.deviceName(number)
	s := &slot{number: number, sessions: map[identity.WireGuardKey]*session{}, repairs: map[string]*upkeep.RepairHistory{}}
	s.link = slotLink{
		log: w.log, links: w.links, name: name, mtu: w.cfg.MTU, wantKind: w.cfg.Kind,
		process: newProcess(&w.cfg, name, w.netns),
	}
	s.routing = slotRouting{
		links: w.links, link: &s.link, table: marks.SlotTable + int(number),
		own: w.cfg.tunnelAddresses(number), addresses: w.cfg.tunnelAddresses(number), unlisted: w.cfg.Unlisted,
		repaired: func(kind string, n int) { w.repaired(kind, s, n) },
	}
	return s
}

func (s *slot) disconnect() {
	s.tap.close()
	if s.control != nil {
		s.control.Close()
		s.control = nil
	}
}

// retryAfter is the delay between attempts to reconcile a slot.
const retryAfter = 2 * time.Second

// reconcileSlot reconciles the slot's device, configuration, routes, rules and
// addresses.
func (w *WireGuard) reconcileSlot(ctx context.Context, s *slot, now time.Time) error {
	err := w.ensure(ctx, s, now)
	if err != nil && ctx.Err() == nil && (s.problem == nil || s.problem.Error() != err.Error()) {
		w.log.Error("WireGuard is not working; traffic that must be encrypted is dropped until it recovers",
			"device", s.link.name, "error", err)
	}
	if err == nil && s.problem != nil {
		w.log.Info("WireGuard has recovered", "device", s.link.name)
	}
	s.ready = err == nil
	s.problem = err
	if err == nil {
		s.wasReady = true
		s.fresh = false
		s.newKey = false
	}
	s.retry = now.Add(retryAfter)
	s.checked = now
	s.suspect = false
	s.checkCost = costOf(time.Since(now), len(w.peers.byKey))
	if err != nil && s.link.kind == KindUserspace && s.link.process.pid() == 0 {
		s.retry = upkeep.Later(s.link.process.supervisor.RetryAt(), now.Add(100*time.Millisecond))
	}
	if errors.Is(err, errNoResponse) {
		s.retry = time.Now().Add(retryAfter / 4) // Let other callers take the lock.
	}
	return err
}

func (w *WireGuard) ensure(ctx context.Context, s *slot, now time.Time) error {
	link, err := s.link.ensure(ctx, now)
	if err != nil {
		return err
	}
	if link.Attrs().Index != s.link.index || s.control == nil {
		if err := w.adoptDevice(s, link); err != nil {
			return err
		}
	}
	if link.Attrs().MTU != w.cfg.MTU {
		if err := w.links.LinkSetMTU(link, w.cfg.MTU); err != nil {
			return fmt.Errorf("setting the MTU of %s to %d: %w", s.link.name, w.cfg.MTU, err)
		}
	}
	if err := w.configure(s, now); err != nil {
		return err
	}
	w.preventStalls(s)
	if link.Attrs().Flags&unix.IFF_UP == 0 {
		err := w.links.LinkSetUp(link)
		if errors.Is(err, unix.EADDRINUSE) {
			return w.portTaken(s)
		}
		if err != nil {
			return fmt.Errorf("setting %s up: %w", s.link.name, err)
		}
		w.repaired("device", s, 1)
	}
	return s.routing.ensure(w.peers, w.pruned)
}

// adoptDevice adopts a new or inherited device for the slot.
func (w *WireGuard) adoptDevice(s *slot, link netlink.Link) error {
	if s.wasReady {
		w.repaired("device", s, 1)
	}
	s.fresh = true
	w.sessions.reset(s)
	s.disconnect()
	// Without a link-local address, the link sends no router solicitations or
	// multicast reports.
	err := w.links.LinkSetIP6AddrGenMode(link, nl.IN6_ADDR_GEN_MODE_NONE)
	if err != nil && !errors.Is(err, unix.EAFNOSUPPORT) && !errors.Is(err, unix.EOPNOTSUPP) &&
		!errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("disable IPv6 address generation on %s: %w", s.link.name, err)
	}
	if w.cfg.OnDevice != nil {
		if err := w.cfg.OnDevice(s.number, link.Attrs().Index); err != nil {
			return fmt.Errorf("preparing device %s: %w", s.link.name, err)
		}
	}
	// wgctrl.New probes for the kernel module, which may be loaded only now.
	err = w.netns.Run(func() error {
		var err error
		s.control, err = wgctrl.New()
		return err
	})
	if err != nil {
		return fmt.Errorf("open the WireGuard control interface: %w", err)
	}
	s.link.index = link.Attrs().Index
	return nil
}

// repaired counts n repairs of external changes. Initial setup does not count.
func (w *WireGuard) repaired(what string, s *slot, n int) {
	if n == 0 || !s.wasReady || s.fresh {
		return
	}
	w.repairs[what] += uint64(n)
	d := s.repairs[what]
	now := time.Now()
	if d == nil {
		d = &upkeep.RepairHistory{Kind: what}
		s.repairs[what] = d
	}
	wasContested := d.Contested() && !d.Expired(now)
	d.Record(nil, now)
	s.backoffUntil = upkeep.Later(s.backoffUntil, now.Add(d.Backoff))
	if !wasContested {
		w.log.Warn("restored WireGuard settings that another program changed",
			"device", s.link.name, "what", what, "number", n)
	}
}

func (w *WireGuard) portTaken(s *slot) error {
	port := w.cfg.Ports[s.number]
	return fmt.Errorf("UDP port %d of %s is in use: stop the process that uses it (\"ss -lunp sport = :%d\"), "+
		"or change encryption.ports",
		port, s.link.name, port)
}
