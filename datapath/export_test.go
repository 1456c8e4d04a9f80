package datapath

import (
	"errors"
	"io/fs"
	"maps"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/cilium/ebpf"

	"causeway/identity"
	"causeway/policy"
)

// PodProgram returns the pod program, for test runs without a network.
func (d *Datapath) PodProgram() *ebpf.Program { return d.pod.FromPod }

// ChainedProgram is PodProgram for chained mode.
func (d *Datapath) ChainedProgram() *ebpf.Program { return d.chained.FromChainedPod }

// OverlayProgram returns the program for packets from the tunnel.
func (d *Datapath) OverlayProgram() *ebpf.Program { return d.overlay.FromOverlay }

// OutsideProgram returns the program for packets from external clients.
func (d *Datapath) OutsideProgram() *ebpf.Program { return d.outside.FromOutside }

// Writes counts the changes that this process has made to maps.
func (d *Datapath) Writes() uint64 {
	m := d.Maps
	return m.addresses.writes.Load() + m.l7Addresses.writes.Load() + m.endpoints.writes.Load() +
		m.nodes.writes.Load() + m.frontends.writes.Load() +
		m.services.writes.Load() + m.slots.writes.Load() + m.outsideFrontends.writes.Load() +
		m.outsideUsed.copy06.writes.Load() + m.sources.writes.Load() + m.backends.writes.Load() +
		m.splits.writes.Load() + m.clusterSlots.writes.Load() + m.maglev.writes.Load()
}

// GuardPrograms returns the underlay's egress and ingress programs.
func (d *Datapath) GuardPrograms() [2]*ebpf.Program {
	return [2]*ebpf.Program{d.guard.ToUnderlay, d.guard.FromUnderlay}
}

// EditSightings changes when connections were last seen, in nanoseconds since
// boot. It deletes those for which edit returns false.
func (d *Datapath) EditSightings(edit func(last *uint64) (keep bool)) (err error) {
	for key, flow := range maps.Collect(d.sightings.all(&err)) {
		if edit(&flow.Last) {
			err = errors.Join(err, d.sightings.put(key, flow))
		} else {
			err = errors.Join(err, d.sightings.del(key))
		}
	}
	return err
}

// EditSessions edits a node's affinity entries: the time of each client's last
// connection, in nanoseconds since boot, and its backend ID. It deletes those
// for which edit returns false.
func EditSessions(pinDir string, edit func(used *uint64, backend *uint32) (keep bool)) (n int, err error) {
	pinned, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, sessionsMap), nil)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer pinned.Close()
	sessions := table[bpfSessionKey, bpfSession]{m: pinned}
	for key, s := range maps.Collect(sessions.all(&err)) {
		n++
		if edit(&s.Used, &s.Backend) {
			err = errors.Join(err, sessions.put(key, s))
		} else {
			err = errors.Join(err, sessions.del(key))
		}
	}
	return n, err
}

// CollectFlows delivers the pending flow events, after a sweep as if later had
// passed without packets. If later is 0, there is no sweep.
func (d *Datapath) CollectFlows(later time.Duration, deliver func([]FlowEvent, uint64)) error {
	r, err := d.tracker.newReader(deliver)
	if err != nil {
		return err
	}
	defer r.close()
	if later == 0 {
		return r.drain()
	}
	return errors.Join(r.sweep(uptime()), r.sweep(uptime()+later))
}

// ResetSocketsWithoutDestroy is ResetSockets on a kernel without CONFIG_INET_DIAG_DESTROY.
func (d *Datapath) ResetSocketsWithoutDestroy(rule ResetRule) ([]netip.Addr, error) {
	return d.resetSockets(d.stalledBy(rule), func(tcpSocket) error { return errors.ErrUnsupported })
}

// EvictTranslations empties the LRU map of translations, as many new connections would.
func (d *Datapath) EvictTranslations() (err error) {
	for key := range maps.Collect(d.translations.all(&err)) {
		err = errors.Join(err, d.translations.del(key))
	}
	return err
}

// ForgetSequenceNumbers gives the NAT entries the layout with a time in place of those numbers.
func (d *Datapath) ForgetSequenceNumbers() (err error) {
	for key, entry := range maps.Collect(d.nat.scan(&err)) {
		entry.Seen = uint64(uptime())
		entry.State = entry.State & (1<<natFlagBits - 1)
		err = errors.Join(err, d.nat.replace(key, entry))
	}
	return err
}

// AdmitUncounted admits an address for an hour, without counting it toward a share.
func (v *PolicyView) AdmitUncounted(link int, a netip.Addr, id policy.ID) error {
	names := withPeers(judgeNamed{}, map[policy.ID]uint32{id: uint32((uptime() + time.Hour).Seconds())})
	return v.named.write(judgeNamedKey{Link: uint32(link), Address: toIP(a)}, names)
}

// AssumeCPUs sizes the maps for another machine.
func (cfg *Config) AssumeCPUs(n int) { cfg.cpus = n }

// SourceHidden is the flag of policy.Flow.Source for a proxy's or NAT's address.
const SourceHidden = sourceHidden

// TendConnections does all the work of KeepConnections once, as if later had
// passed without packets.
func (d *Datapath) TendConnections(later time.Duration) error {
	return errors.Join(d.ports.follow(), d.conns.each(func(t *connTable) error {
		return errors.Join(t.adopt(later), t.sweepAll(later), t.growIfFilling())
	}))
}

// ShrinkFirstSegments makes the tables need an extension after a few connections.
func (d *Datapath) ShrinkFirstSegments(slots uint32) error {
	return d.conns.each(func(t *connTable) error {
		t.sizes[0] = slots
		return t.writeLimits()
	})
}

// CountConnections returns the number of connections that keep FQDN addresses in use.
func (v *PolicyView) CountConnections() (n int, err error) {
	err = v.eachConnection(func(question) { n++ })
	return n, err
}

// DeliveryProgram returns the program for packets from the host stack to pods.
func (d *Datapath) DeliveryProgram() *ebpf.Program { return d.delivery.DeliverToPod }

// AfterAttach makes Update call f as soon as a pod's programs run, and fail with its error.
func (m *EndpointMap) AfterAttach(f func() error) {
	attach := m.attach
	m.attach = func(ifindex int) error { return errors.Join(attach(ifindex), f()) }
}

// Forget deletes only a pod's entry, which is the first step of Delete.
func (m *EndpointMap) Forget(ep identity.Endpoint) error { return m.t.del(endpointKeys(ep)[0]) }

// IsShaped reports whether a pod's entry has the flag of an ingress limit.
func (m *EndpointMap) IsShaped(ep identity.Endpoint) bool {
	value, _, _ := m.t.get(endpointKeys(ep)[0])
	return value.Flags&uint8(bpfEndpointFlagENDPOINT_SHAPED) != 0
}

func (m *EndpointMap) UsesNAT(ep identity.Endpoint) bool {
	value, _, _ := m.t.get(endpointKeys(ep)[0])
	return value.Flags&uint8(bpfEndpointFlagENDPOINT_NAT) != 0
}

// ForgetNotes empties the map origins, as if its notes had expired.
func (d *Datapath) ForgetNotes() error {
	notes, err := ebpf.LoadPinnedMap(filepath.Join(d.policies.pinDir, bpfMapOrigins), nil)
	if err != nil {
		return err
	}
	defer notes.Close()

	var key bpfNatTuple
	for notes.NextKey(nil, &key) == nil {
		if err := notes.Delete(&key); err != nil {
			return err
		}
	}
	return nil
}
