package datapath

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
	"causeway/lb"
)

func allSynced(identity.ClusterID) bool  { return true }
func noneSynced(identity.ClusterID) bool { return false }

// A restarted agent needs a prune only while a synced cluster has entries that
// it has not written again.
func TestInheritedTargets(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	kept := testTarget(1, 1, true)
	stale := testTarget(1, 2, true)
	must(t, targets.Update(t.Context(), kept))
	must(t, targets.Update(t.Context(), stale))
	must(t, frontends.Update(t.Context(), testFrontend(1, 1)))
	if targets.HasInherited(allSynced) {
		t.Error("the agent's own targets count as inherited")
	}
	_, targets = newTestBalancer(t, m)
	must(t, targets.Update(t.Context(), kept))
	if !targets.HasInherited(allSynced) || targets.HasInherited(noneSynced) {
		t.Error("a stale target must need a prune once its cluster has synced, and no sooner")
	}
	must(t, targets.Prune(t.Context(), slices.Values([]lb.Target{kept}), allSynced))
	if targets.HasInherited(allSynced) {
		t.Error("a second prune is needed")
	}
}

func TestInheritedAddresses(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	address := func(prefix string, owner identity.ClusterID) identity.Address {
		return identity.Address{Prefix: netip.MustParsePrefix(prefix), ClusterID: owner, Local: true}
	}
	kept := address("10.1.0.1/32", 1)
	stale := address("10.2.0.1/32", 2)
	addresses := &AddressMap{t: &m.addresses}
	must(t, addresses.Update(t.Context(), kept))
	must(t, addresses.Update(t.Context(), stale))

	addresses = &AddressMap{t: &m.addresses}
	first := func(id identity.ClusterID) bool { return id == 1 }
	if !addresses.HasInherited(first) {
		t.Error("the previous agent's address needs no prune")
	}
	must(t, addresses.Update(t.Context(), kept))
	if addresses.HasInherited(first) {
		t.Error("an address that was written again needs a prune")
	}
	desired := slices.Values([]identity.Address{kept})
	must(t, addresses.Prune(t.Context(), desired, first))
	if !addresses.HasInherited(allSynced) {
		t.Error("one cluster's prune dropped the need for another's")
	}
	must(t, addresses.Prune(t.Context(), desired, allSynced))
	if addresses.HasInherited(allSynced) {
		t.Error("a further prune is needed")
	}
}

func TestUpdateAllAddresses(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	address := func(prefix string, id identity.Number) identity.Address {
		return identity.Address{Prefix: netip.MustParsePrefix(prefix), ClusterID: 1, Identity: id, Local: true}
	}
	all := []identity.Address{address("10.1.0.1/32", 1), address("10.1.0.2/32", 2)}
	must(t, (&AddressMap{t: &m.addresses}).UpdateAll(slices.Values(all)))

	restarted := &AddressMap{t: &m.addresses}
	before := m.addresses.writes.Load()
	all = append(all[:1], address("10.1.0.2/32", 3), address("10.1.0.0/24", 4), address("fd00::1/128", 5))
	must(t, restarted.UpdateAll(slices.Values(all)))
	if writes := m.addresses.writes.Load() - before; writes != 3 || restarted.HasInherited(allSynced) {
		t.Errorf("%d writes, want 3 and no need for a prune", writes)
	}
	for _, a := range all {
		if got, _, err := m.addresses.get(toPrefixKey(a.Prefix)); err != nil || got.Identity != uint32(a.Identity) {
			t.Errorf("%s has identity %d, want %d; error %v", a.Prefix, got.Identity, a.Identity, err)
		}
	}
}

// A new service that could not be written gets all its targets on the next
// attempt.
func TestNewServiceSurvivesFailedWrites(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	want := serviceWith(2, 2, 1)
	for writes := range 4 {
		budget := &writeBudget{left: writes}
		frontends, targets := newTestBalancer(t, m.withFailures(budget))
		for _, target := range want {
			must(t, targets.Update(t.Context(), target))
		}
		if err := frontends.Update(t.Context(), testFrontend(1, 1)); (err == nil) != (writes == 3) {
			t.Fatalf("a new service takes three system calls, but with %d the error is %v", writes, err)
		}
		budget.left = 1 << 30
		must(t, frontends.Update(t.Context(), testFrontend(1, 1)))
		if diff := compareFrontends(m, oneFrontend, byKey(want)); diff != "" {
			t.Fatalf("after %d writes: %s", writes, diff)
		}
		must(t, frontends.Delete(t.Context(), testFrontend(1, 1)))
		newTestBalancer(t, m)
	}
}

func TestInheritedBackendsAreDroppedByIP(t *testing.T) {
	m := newTestMaps(t, smallMaps)
	frontends, targets := newTestBalancer(t, m)
	confirmed := testTarget(1, 1, true)
	replaced := testTarget(1, 2, true)
	other := testTarget(1, 3, true)
	replaced.Copies = 3
	for _, target := range []lb.Target{confirmed, replaced, other} {
		must(t, targets.Update(t.Context(), target))
	}
	must(t, frontends.Update(t.Context(), testFrontend(1, 1)))

	_, targets = newTestBalancer(t, m)
	if !targets.InheritedAt(confirmed.Address) {
		t.Error("the previous agent's backend is not inherited")
	}
	must(t, targets.Update(t.Context(), confirmed))
	around := netip.PrefixFrom(confirmed.Address, 24).Masked()
	if got := targets.InheritedIn(around); !slices.Equal(got, []netip.Addr{replaced.Address, other.Address}) {
		t.Errorf("%s has the inherited backends %v, want %s and %s", around, got, replaced.Address, other.Address)
	}
	if got := targets.InheritedIn(netip.PrefixFrom(replaced.Address, 32)); len(got) != 1 {
		t.Errorf("%s has the inherited backends %v", replaced.Address, got)
	}
	must(t, targets.DropInherited(confirmed.Address))
	must(t, targets.DropInherited(replaced.Address))

	_, targets = newTestBalancer(t, m)
	for _, target := range []lb.Target{confirmed, replaced, other} {
		if remains := targets.InheritedAt(target.Address); remains != (target != replaced) {
			t.Errorf("the kernel has %s: %t", target.Address, remains)
		}
	}
}

func TestWhichAddressesDisplaceAPod(t *testing.T) {
	addresses := &AddressMap{t: &newTestMaps(t, smallMaps).addresses}
	const pod, other = 1<<16 | 300, 1<<16 | 301
	taken := netip.MustParsePrefix("10.1.0.1/32")
	free := netip.MustParsePrefix("10.1.0.2/32")
	must(t, addresses.Update(t.Context(), identity.Address{Prefix: netip.MustParsePrefix("10.1.0.0/24"), Local: true}))
	must(t, addresses.Update(t.Context(), identity.Address{Prefix: taken, Identity: pod, Local: true}))

	if !addresses.Displaces(taken, other) || !addresses.Displaces(taken, identity.Unknown) {
		t.Error("another identity does not displace a pod")
	}
	if addresses.Displaces(taken, pod) || addresses.Displaces(free, pod) {
		t.Error("a pod displaces itself, or its node's CIDR")
	}
}
