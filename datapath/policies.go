package datapath

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/policy"
)

// Policies manages the BPF programs and maps that enforce network policy. The
// maps take 52 MiB, so they and the programs are loaded only once a pod has a
// policy. Except for View and where noted, methods require Open and are not
// safe for concurrent use.
type Policies struct {
	d         *Datapath
	pinDir    string
	loader    *loader
	variables map[string]any
	calls     *ebpf.Map
	programs  judgePrograms
	view      atomic.Pointer[PolicyView]
	// coversNode is true while the node has a policy.
	coversNode atomic.Bool

	// The remaining fields mirror the kernel.
	subjects map[uint32]judgeSubject
	sets     map[policy.ID]*ruleSet
	sockets  table[uint64, uint32]
	cookies  map[uint32]uint64 // the keys of sockets, by interface index
	classes
}

// Policies returns the datapath's policy enforcement.
func (d *Datapath) Policies() *Policies { return d.policies }

// View returns the maps, or nil if no pod has had a policy since the node started.
func (p *Policies) View() *PolicyView { return p.view.Load() }

// resume adopts the policies that a previous agent enforced.
func (p *Policies) resume() error {
	if _, err := os.Stat(filepath.Join(p.pinDir, judgeMapPolicySubjects)); err != nil {
		return nil
	}
	return p.Open()
}

// Open loads the maps and programs. It is idempotent.
func (p *Policies) Open() error {
	if p.View() != nil {
		return nil
	}
	if err := pinPolicyMaps(p.pinDir, p.loader, p.d.conns); err != nil {
		return err
	}

	v, err := OpenPolicyView(p.pinDir)
	if err != nil {
		return err
	}
	if err := errors.Join(p.read(v), p.load(v)); err != nil {
		return errors.Join(err, p.d.conns.closePolicy(), p.programs.Close(), v.Close())
	}
	p.view.Store(v)
	return nil
}

func pinPolicyMaps(pinDir string, l *loader, conns *connTables) error {
	spec, err := loadJudge()
	if err != nil {
		return err
	}
	if err := configureFlows(spec, l.flows); err != nil {
		return err
	}

	adoptMapSizes(spec, l.maps)
	addLazySpecs(spec)
	var all judgeMaps
	err = spec.LoadAndAssign(&all, &ebpf.CollectionOptions{
		Maps: ebpf.MapOptions{PinPath: pinDir}, MapReplacements: l.replacements(spec),
	})
	if errors.Is(err, ebpf.ErrMapIncompatible) {
		return errIncompatible(pinDir, err)
	}
	if err != nil {
		return fmt.Errorf("create the policy maps in %s: %w", pinDir, err)
	}
	err = enlarge(&all.PolicyDenials, pinDir, judgeMapPolicyDenials, l.cpus)
	return errors.Join(err, all.Close(), conns.share(spec))
}

func (p *Policies) read(v *PolicyView) (err error) {
	p.subjects, p.sets = maps.Collect(v.subjects.all(&err)), map[policy.ID]*ruleSet{}
	p.sockets.m = p.loader.maps[bpfMapPolicySockets]
	p.cookies = map[uint32]uint64{}
	for cookie, link := range p.sockets.all(&err) {
		if _, known := p.cookies[link]; !known || cookie != linkAsNamespace(link) {
			p.cookies[link] = cookie
		}
	}

	for key := range v.rules.all(&err) {
		set := p.set(policy.ID(key.Set))
		set.keys = append(set.keys, key)
	}
	return errors.Join(err, p.classes.read(v))
}

func (p *Policies) load(v *PolicyView) error {
	if err := v.lazy.each((*lazyMap).adopt); err != nil {
		return err
	}

	l, err := p.loader.with(v.all, p.d.conns.shared)
	if err != nil {
		return err
	}
	if err := l.load(&p.programs, _JudgeBytes, p.variables); err != nil {
		return err
	}
	if err := l.load(&p.d.conns.policySweeps, _PolicySweepBytes, p.variables); err != nil {
		return err
	}
	if err := p.d.conns.usePolicy(v); err != nil {
		return err
	}

	for slot, program := range map[bpfPolicyProgram]*ebpf.Program{
		bpfPolicyProgramPROGRAM_EGRESS:  p.programs.JudgeEgress,
		bpfPolicyProgramPROGRAM_INGRESS: p.programs.JudgeIngress,
		bpfPolicyProgramPROGRAM_POD:     p.d.podProgram(),
	} {
		if err := p.calls.Put(uint32(slot), program); err != nil {
			return fmt.Errorf("enable the policy programs: %w", err)
		}
	}
	return p.updateNodeCalls()
}

func (p *Policies) close() error {
	if v := p.View(); v != nil {
		return errors.Join(p.programs.Close(), v.Close())
	}
	return nil
}

// hasSubject reports whether a policy applies to a link's packets.
func (p *Policies) hasSubject(link uint32) (bool, error) {
	v := p.View()
	if v == nil {
		return false, nil
	}
	_, ok, err := v.subjects.get(link)
	return ok, err
}

// Subject is a pod or the node with the IDs of its rule sets, which must
// already be in the kernel.
type Subject struct {
	identity.Endpoint
	Set, Audited policy.ID
	// Proxied is true if either set redirects connections to the proxy.
	Proxied bool
	// Scope only matters in chained mode.
	Scope PolicyScope
}

// Move atomically switches a subject to its rule sets. Call Attach afterwards.
func (p *Policies) Move(s Subject) error {
	link := uint32(s.IfIndex)
	now, had := p.subjects[link]
	now.Set = uint64(s.Set)
	now.Audited = uint64(s.Audited)
	now.Identity = uint32(s.Identity)
	now.Scope = s.Scope.bits() | p.ruleBits(s.Set) | p.ruleBits(s.Audited)
	if s.Proxied {
		if err := p.View().lazy[detoursMap].create(); err != nil {
			return err
		}
		if err := p.d.conns.usePolicy(p.View()); err != nil {
			return err
		}
		now.Detours = 1 // Never cleared: proxied connections outlive the rule.
	}

	if s.Set == policy.NoSet && s.Audited == policy.NoSet && now.Detours == 0 {
		return errors.Join(p.removeSubject(link), p.translateSockets(s), p.updateEnforcement(s))
	}

	if !had {
		now.Netns = noNetns
		if link == NodeLink {
			now.Netns = ownNetns
		} else if l, err := netlink.LinkByIndex(s.IfIndex); err == nil {
			now.Netns = int32(l.Attrs().NetNsID)
		}
	}

	if err := p.View().subjects.put(link, now); err != nil {
		return err
	}
	p.subjects[link] = now
	return errors.Join(p.expireVerdicts(), p.translateSockets(s), p.updateEnforcement(s))
}

// expireVerdicts empties the cache of bpf/lib/policy_cache.h, and the proxy's, so that a new
// rule set applies to the very next packet.
func (p *Policies) expireVerdicts() error {
	epochs := &p.View().epochs
	epoch, _, err := epochs.get(0)
	if err != nil {
		return err
	}
	return epochs.write(0, epoch+1)
}

// updateEnforcement turns policy evaluation for a subject's packets on or off.
func (p *Policies) updateEnforcement(s Subject) error {
	if s.IfIndex == NodeLink {
		return p.updateNodeCalls()
	}
	return p.d.endpoints.updatePolicyFlag(s.Endpoint)
}

func (p *Policies) removeSubject(link uint32) error {
	delete(p.subjects, link)
	return errors.Join(p.releaseSockets(link), p.View().subjects.del(link), p.expireVerdicts())
}

const toPodPrefix = "to-pod-"

func toPodName(ifindex int) string { return toPodPrefix + strconv.Itoa(ifindex) }

// Attach extends enforcement to packets that the host stack sends to a pod. The
// first call for a pod takes milliseconds, so move all pods beforehand. The
// program stays attached for the pod's lifetime.
func (p *Policies) Attach(ifindex int) error {
	if _, ok := p.subjects[uint32(ifindex)]; !ok && !p.hasNodePolicy() {
		return nil
	}
	if ifindex == NodeLink {
		return p.attachNode()
	}
	return p.attachPod(ifindex)
}

func (p *Policies) attachPod(ifindex int) error {
	err := p.d.attacher.device(toPodName(ifindex), ifindex, egress, p.programs.ToPod)
	if err != nil {
		if _, gone := netlink.LinkByIndex(ifindex); isLinkNotFound(gone) {
			return nil
		}
	}
	return err
}

// reattach attaches this version's program to pods, and unpins the links of
// deleted pods.
func (p *Policies) reattach() error {
	names, err := p.d.attacher.names(toPodPrefix)
	errs := []error{err}
	for _, name := range names {
		if !p.d.attacher.hasDevice(name) {
			errs = append(errs, p.d.attacher.remove(name))
		}
	}

	for link := range p.subjects {
		if link != NodeLink { // The node is attached after its next Move.
			errs = append(errs, p.attachPod(int(link)))
		}
	}
	return errors.Join(errs...)
}

// Prune removes the subjects of deleted endpoints, and unreferenced sets and
// classes. Packets in flight may still use entries that were just replaced, so
// wait for them first.
func (p *Policies) Prune(isPod func(ifindex int) bool) (err error) {
	connected := map[uint32]bool{}
	for _, ep := range p.View().endpoints.all(&err) {
		connected[ep.Ifindex] = true
	}

	if err != nil {
		return err
	}

	used := map[policy.ID]bool{}
	for link, s := range p.subjects {
		if connected[link] || isPod(int(link)) {
			used[policy.ID(s.Set)], used[policy.ID(s.Audited)] = true, true
		} else {
			err = errors.Join(err, p.removeSubject(link))
		}
	}

	for link := range p.cookies { // A tunneled pod may have no policy.
		if !connected[link] && !isPod(int(link)) {
			err = errors.Join(err, p.releaseSockets(link))
		}
	}

	for id := range p.sets {
		if !used[id] {
			err = errors.Join(err, p.removeSet(id))
		}
	}
	return errors.Join(err, p.classes.prune())
}
