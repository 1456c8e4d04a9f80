package pods

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
)

// registry owns this node's endpoints, and keeps their addresses, interfaces,
// rows and state file consistent. It is safe for concurrent use.
type registry struct {
	cfg        Config
	links      podLinks
	identities *identitySource
	// relabels is updated under mu when an endpoint is relabeled or removed.
	relabels *relabelQueue
	// linksChanged is signaled when a pod's interface may have been removed.
	linksChanged chan struct{}

	mu sync.Mutex
	// byID holds the existing endpoints, and pools their addresses.
	byID  map[string]identity.Endpoint
	pools addressPools
	freed freedIPs
	// leaving has the removed pods whose interfaces still exist, and keep their names and
	// addresses taken. A channel is closed when that ends.
	leaving map[string]chan struct{}
	// cooling is used only in chained mode. In cni mode, every packet names its backend.
	cooling coolingIPs
	// snapshots holds the recent tables, newest first, if the node mayGetOthersIPs.
	snapshots [reuseDelay/snapshotInterval + 1]statedb.ReadTxn
	// rejected counts the pods that found no free address.
	rejected uint64
	// missingNetNS holds the endpoints whose namespace was missing when they were
	// restored.
	missingNetNS []identity.Endpoint
	// forwarding holds the forwarders whose rules are known to match their Forwards.
	forwarding map[string]bool
	contested  contested
	// savedForwarders is the content of their file.
	savedForwarders []identity.Endpoint
}

func newRegistry(cfg Config, identities *identitySource, relabels *relabelQueue) *registry {
	r := &registry{
		cfg: cfg, links: kernelLinks{}, identities: identities, relabels: relabels,
		linksChanged: make(chan struct{}, 1), forwarding: map[string]bool{}, contested: contested{},
		byID: map[string]identity.Endpoint{}, cooling: coolingIPs{}, leaving: map[string]chan struct{}{},
	}
	r.pools = newAddressPools(cfg.Node.PodCIDRs, &r.freed)
	if cfg.Node.Chained {
		r.links = chainedLinks{}
	}
	return r
}

// linkSetup gives a pod its interface, and addresses if it has none. It is called
// with mu held.
type linkSetup func(ep identity.Endpoint) (identity.Endpoint, error)

// connect is the common path of all entry points. It gives a pod with known
// labels an identity, an interface and a row, and returns once the pod can send
// and receive. It rolls back on failure or if ctx is done.
func (r *registry) connect(
	ctx context.Context, ep identity.Endpoint, setup linkSetup,
) (_ identity.Endpoint, err error) {
	ep.Identity, err = r.identities.allocate(ctx, ep.Labels)
	if err != nil {
		return ep, err
	}
	ep.Tentative = ep.Found()
	ep, err = r.create(ep, setup)
	if err != nil {
		r.identities.release(ctx, ep.Labels)
		return ep, err
	}
	if err := r.waitReady(ctx, ep); err != nil {
		return ep, errors.Join(err, r.rollBack(ctx, ep))
	}
	if ep.Tentative {
		return r.confirm(ep)
	}
	return ep, nil
}

// confirm ends an endpoint's tentative state.
func (r *registry) confirm(tentative identity.Endpoint) (identity.Endpoint, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[tentative.ID()]
	if !ok || !ep.Created.Equal(tentative.Created) {
		return tentative, api.Missing("endpoint %s was deleted concurrently", tentative.ID())
	}

	ep.Tentative = false
	r.freed.remove(ep.Addresses())
	return ep, r.put(ep)
}

// create sets up a pod's interface with setup, and records the pod.
func (r *registry) create(ep identity.Endpoint, setup linkSetup) (_ identity.Endpoint, err error) {
	r.lockOnceLeft(ep.ID())
	defer r.mu.Unlock()
	if _, ok := r.byID[ep.ID()]; ok {
		return ep, api.Conflict("endpoint %s already exists", ep.ID())
	}
	ep.Created = time.Now()
	if ep, err = setup(ep); err != nil {
		return ep, err
	}
	ep = r.withClaim(ep)
	r.take(ep)
	if err := r.add(ep); err != nil {
		r.forget(ep)
		return ep, errors.Join(err, r.deleteLinks(ep))
	}
	return ep, nil
}

// add records a new pod. It writes the file first, so that the next
// agent knows every row. The caller must hold mu.
func (r *registry) add(ep identity.Endpoint) error {
	r.byID[ep.ID()] = ep
	if err := r.write(statefile.Write); err != nil {
		return fmt.Errorf("save endpoint %s: %w", ep.ID(), err)
	}
	return r.insertRow(ep)
}

// put records a change of a known pod. The caller must hold mu.
func (r *registry) put(ep identity.Endpoint) error {
	r.byID[ep.ID()] = ep
	r.save()
	return r.insertRow(ep)
}

// allocateLink is the linkSetup for a pod that Causeway connects itself.
func (r *registry) allocateLink(ep identity.Endpoint) (identity.Endpoint, error) {
	if err := r.pools.next(&ep); err != nil {
		r.rejected++
		return ep, err
	}
	ep.MTU, ep.HostLink = r.cfg.Node.MTU, hostLink(ep.ID())
	return r.attachLink(ep)
}

func (r *registry) attachLink(ep identity.Endpoint) (identity.Endpoint, error) {
	if err := checkNetNS(ep.NetNS); err != nil {
		return ep, err
	}
	link, err := r.links.Create(ep)
	if err != nil {
		return ep, err
	}
	return withLink(ep, link), nil
}

// joinAddresses formats addresses as a comma-separated list.
func joinAddresses(addresses []netip.Addr) string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return strings.Join(texts, ", ")
}

func checkNetNS(path string) error {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return api.Invalid("netns %s does not exist: the pod may have been deleted", path)
	}
	return nil
}

// hostLink returns the name of the host side of a pod's veth. Interface names
// are limited to 15 bytes.
func hostLink(id string) string {
	sum := sha256.Sum256([]byte(id))
	return LinkPrefix + hex.EncodeToString(sum[:])[:12]
}

// rollBack removes an endpoint after a failed add, unless it has been deleted
// meanwhile.
func (r *registry) rollBack(ctx context.Context, ep identity.Endpoint) error {
	_, err := r.disconnect(ctx, ep.ID(), func(now identity.Endpoint) bool {
		return now.Address == ep.Address && now.Created.Equal(ep.Created)
	})
	return err
}

// disconnect removes an endpoint and frees its resources, if it exists and
// match returns true for it. It reports whether it did.
func (r *registry) disconnect(
	ctx context.Context, id string, match func(identity.Endpoint) bool,
) (removed bool, err error) {
	r.lockOnceLeft(id)
	ep, ok := r.byID[id]
	if !ok || !match(ep) {
		r.mu.Unlock()
		return false, nil
	}
	r.forget(ep)
	r.save()
	err = r.removeRow(ep)
	if ep.Chained || isForwarder(ep) {
		err = errors.Join(err, r.deleteLinks(ep))
	} else {
		err = errors.Join(err, r.deleteLinkUnlocked(ep))
	}
	r.mu.Unlock()

	r.identities.release(ctx, ep.Labels)
	return true, err
}

// deleteLinkUnlocked deletes a forgotten pod's interface. That blocks for tens of milliseconds,
// so it releases mu meanwhile, which the caller must hold.
func (r *registry) deleteLinkUnlocked(ep identity.Endpoint) error {
	left := make(chan struct{})
	r.leaving[ep.ID()] = left
	r.pools.take(ep.Addresses())
	r.mu.Unlock()

	err := r.links.Delete(ep.HostLink)

	r.mu.Lock()
	r.pools.release(ep.Addresses())
	delete(r.leaving, ep.ID())
	close(left)
	return err
}

// lockOnceLeft locks mu at a time when no earlier pod with this ID is leaving.
func (r *registry) lockOnceLeft(id string) {
	r.mu.Lock()
	for left := r.leaving[id]; left != nil; left = r.leaving[id] {
		r.mu.Unlock()
		<-left
		r.mu.Lock()
	}
}

func (r *registry) renumber(change identity.Renumbered) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, ep := range r.byID {
		if ep.Identity != change.Old || ep.Labels.String() != change.Labels.String() {
			continue
		}
		ep.Identity = change.New
		r.byID[id] = ep
		if err := r.insertRow(ep); err != nil {
			return err
		}
	}
	r.save()
	return nil
}

func (r *registry) get(id string) (identity.Endpoint, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[id]
	return ep, ok
}

func (r *registry) list() []identity.Endpoint {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.byID))
}

func (r *registry) forget(ep identity.Endpoint) {
	delete(r.byID, ep.ID())
	r.relabels.drop(ep.ID())
	r.release(ep)
}

// take marks an endpoint's addresses as used.
func (r *registry) take(ep identity.Endpoint) {
	r.pools.take(ep.Addresses())
	if !ep.Tentative {
		r.freed.remove(ep.Addresses())
	}
}

// release puts an endpoint's addresses last in line.
func (r *registry) release(ep identity.Endpoint) {
	r.pools.release(ep.Addresses())
	if !ep.Tentative { // Otherwise the pod keeps running.
		r.freed.add(ep)
	}
	if ep.Chained && !ep.Tentative {
		r.cooling.add(ep, time.Now())
	}
}

func (r *registry) insertRow(ep identity.Endpoint) error {
	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Endpoints)
	defer txn.Abort()
	_, _, err := t.Endpoints.Insert(txn, table.NewRow(ep))
	txn.Commit()
	return err
}

func (r *registry) removeRow(ep identity.Endpoint) error {
	t := r.cfg.Tables
	txn := t.DB.WriteTxn(t.Endpoints)
	defer txn.Abort()
	err := table.Remove(txn, t.Endpoints, ep.ID())
	txn.Commit()
	return err
}

// waitReady returns when the pod's first process may run.
func (r *registry) waitReady(ctx context.Context, ep identity.Endpoint) error {
	if err := r.waitCooled(ctx, ep); err != nil {
		return err
	}

	if err := r.waitReconciled(ctx, ep); err != nil || r.cfg.Admit == nil {
		return err
	}
	return r.cfg.Admit(ctx, ep)
}

// waitReconciled waits until the endpoint is programmed in the kernel, or
// returns the reason that it cannot be.
func (r *registry) waitReconciled(ctx context.Context, ep identity.Endpoint) error {
	id := ep.ID()
	t := r.cfg.Tables
	for {
		answers := t.Endpoints.Answers()
		row, _, changed, ok := t.Endpoints.GetWatch(t.DB.ReadTxn(), t.Endpoints.ByKey(id))
		switch {
		case !ok || row.Object.Address != ep.Address: // deleted, or deleted and added again
			return api.Missing("endpoint %s was deleted concurrently", id)
		case row.Status().Kind == table.Done:
			return nil
		case row.Status().Kind == table.Failed:
			return fmt.Errorf("endpoint %s: %s", id, row.Status().Error)
		}
		select {
		case <-answers:
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// deleteSandbox disconnects a Kubernetes pod if it exists and has that sandbox,
// and otherwise does nothing.
func (r *registry) deleteSandbox(ctx context.Context, id, sandbox string) error {
	_, err := r.disconnect(ctx, id, func(ep identity.Endpoint) bool { return ep.Sandbox == sandbox })
	return err
}

func (r *registry) recreateLink(old identity.Endpoint) (identity.Endpoint, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[old.ID()]
	if !ok || ep.Sandbox != old.Sandbox {
		return ep, api.Unavailable("endpoint %s was deleted concurrently", old.ID())
	}
	link, err := r.links.Create(ep)
	if err != nil {
		return ep, err
	}
	if ep.IfIndex == link.IfIndex && ep.HostMAC == link.HostMAC && ep.MAC == link.MAC {
		return ep, nil
	}
	ep = withLink(ep, link)
	return ep, r.put(ep)
}

// checkFreeAddress returns an error if a new pod could get no address.
func (r *registry) checkFreeAddress() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cfg.Node.Chained {
		return nil // the other plugin allocates addresses
	}
	return r.pools.next(new(identity.Endpoint))
}
