package connectivity

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/observe/api"
)

// finishTimeout bounds the cleanup, which also follows an interruption.
const finishTimeout = 90 * time.Second

// site is a cluster during a run.
type site struct {
	Cluster
	Deployment
	name   string
	status *api.Status
	// remote holds this cluster's addresses for other clusters' probe pods, by
	// pod name. They are alias IPs where CIDRs are aliased.
	remote map[string][]netip.Addr
	// clusterset is set if DNS has denied that clusterset.local exists.
	clusterset string
}

type run struct {
	Config
	sites  []*site
	report Report
}

// Run tests every cluster against every other. The error is about the run
// itself; failed checks are in the report.
func Run(ctx context.Context, cfg Config) (Report, error) {
	r := &run{Config: cfg, report: Report{Namespace: cfg.Namespace, Results: []Result{}}}
	for _, c := range cfg.Clusters {
		r.sites = append(r.sites, &site{Cluster: c})
	}
	err := r.identify(ctx)
	if err == nil {
		err = r.test(ctx)
		err = errors.Join(err, r.finish(ctx))
	}
	if err != nil {
		r.report.Error = err.Error()
	}
	r.report.OK = err == nil && r.report.Count(Failed) == 0
	return r.report, err
}

// each calls f for all clusters concurrently, and stops at the first error.
func (r *run) each(ctx context.Context, f func(context.Context, *site) error) error {
	tasks, ctx := errgroup.WithContext(ctx)
	for _, s := range r.sites {
		tasks.Go(func() error {
			if err := f(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", s.Context, err)
			}
			return nil
		})
	}
	return tasks.Wait()
}

func (r *run) identify(ctx context.Context) error {
	err := r.each(ctx, func(ctx context.Context, s *site) (err error) {
		if s.status, err = s.Agent.Status(ctx); err == nil {
			s.name = s.status.Cluster
		}
		return err
	})
	if err != nil {
		return err
	}
	for i, s := range r.sites {
		for _, earlier := range r.sites[:i] {
			if earlier.name == s.name {
				return fmt.Errorf("the contexts %s and %s are both the cluster %s: specify different clusters", earlier.Context, s.Context, s.name)
			}
		}
	}
	return nil
}

func (r *run) test(ctx context.Context) error {
	pairs, err := r.checkPeering(ctx)
	if err != nil || len(pairs) == 0 {
		return err
	}
	r.Progress("starting probe pods in namespace " + r.Namespace)
	err = r.each(ctx, func(ctx context.Context, s *site) (err error) {
		s.Deployment, err = s.Probes.Deploy(ctx, r.plan(s))
		return err
	})
	if err != nil {
		return err
	}
	for _, s := range r.sites {
		r.Progress(fmt.Sprintf("%s: %s on %s, %s on %s", s.name, s.pod(0).Name, s.pod(0).Node, s.pod(1).Name, s.pod(1).Node))
	}
	if err := r.each(ctx, func(ctx context.Context, s *site) error { return r.learn(ctx, s, pairs) }); err != nil {
		return err
	}
	var paths []*path
	for _, p := range pairs {
		paths = append(paths, r.pathsOf(p)...)
	}
	if err := r.checkPods(ctx, paths); err != nil {
		return err
	}
	if err := r.checkFeatures(ctx, paths); err != nil {
		return err
	}
	return r.checkPolicies(ctx, paths)
}

func (s *site) pod(i int) Pod { return s.Pods[i] }

// learn waits until a cluster's agent knows its peers' probe pods. A real address
// is never tried on a guess: with overlapping CIDRs it belongs to another pod.
func (r *run) learn(ctx context.Context, s *site, pairs []pair) error {
	for until := time.Now().Add(r.RetryTimeout); ; {
		rows, err := s.Agent.Addresses(ctx)
		if err != nil {
			return err
		}
		s.remote = map[string][]netip.Addr{}
		complete := true
		for _, p := range pairs {
			if p.from != s {
				continue
			}
			peer, _ := p.peer()
			for _, pod := range p.to.Pods {
				s.remote[pod.Name] = localAddresses(rows, peer, pod)
				for _, f := range p.families() {
					complete = complete && f.pick(s.remote[pod.Name]).IsValid()
				}
			}
		}
		if complete || time.Now().After(until) {
			return nil
		}
		if err := wait.SleepErr(ctx, time.Second); err != nil {
			return err
		}
	}
}

// localAddresses returns a peer's pod's own IPs, or their aliases if the peer has
// any for them, as far as an agent's address table has them. The table alone does
// not decide: after a switch, it has both.
func localAddresses(rows []api.Address, peer api.Peer, pod Pod) (local []netip.Addr) {
	for _, own := range pod.IPs {
		ip := peer.Aliases.Local(own)
		if slices.ContainsFunc(rows, func(row api.Address) bool {
			return row.Cluster == peer.Name && row.Prefix.IsSingleIP() && row.Prefix.Addr() == ip
		}) {
			local = append(local, ip)
		}
	}
	return local
}

func (r *run) finish(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finishTimeout)
	defer cancel()
	if !r.Keep {
		r.Progress("cleaning up")
	}
	// One cluster's failure must not stop the others' cleanup.
	notes := make([][]string, len(r.sites))
	errs := make([]error, len(r.sites))
	var all sync.WaitGroup
	for i, s := range r.sites {
		all.Go(func() {
			notes[i], errs[i] = s.Probes.Finish(ctx)
			if errs[i] != nil {
				errs[i] = fmt.Errorf("%s: %w", s.Context, errs[i])
			}
		})
	}
	all.Wait()
	for i, s := range r.sites {
		for _, note := range notes[i] {
			r.Progress(s.name + ": " + note)
		}
	}
	return errors.Join(errs...)
}

func (r *run) add(result Result) {
	r.report.Results = append(r.report.Results, result)
	r.Result(result)
}

// pair is one direction between two clusters.
type pair struct{ from, to *site }

func (p pair) peer() (api.Peer, bool) {
	i := slices.IndexFunc(p.from.status.Peers, func(peer api.Peer) bool { return peer.Name == p.to.name && peer.State != "left" })
	if i < 0 {
		return api.Peer{}, false
	}
	return p.from.status.Peers[i], true
}

// families returns the IP families that both clusters' pods have.
func (p pair) families() (both []Family) {
	for _, f := range []Family{IPv4, IPv6} {
		if f.pick(p.from.pod(0).IPs).IsValid() && f.pick(p.to.pod(0).IPs).IsValid() {
			both = append(both, f)
		}
	}
	return both
}

// checkPeering returns the pairs that are peers. It includes unhealthy ones,
// for which the other checks show what still works.
func (r *run) checkPeering(ctx context.Context) (peered []pair, err error) {
	var all []pair
	for _, from := range r.sites {
		for _, to := range r.sites {
			if from != to {
				all = append(all, pair{from, to})
			}
		}
	}
	unhealthy := func(p pair) bool {
		peer, ok := p.peer()
		return ok && peer.State != "connected"
	}
	for until := time.Now().Add(r.RetryTimeout); slices.ContainsFunc(all, unhealthy) && time.Now().Before(until); {
		if err := errors.Join(wait.SleepErr(ctx, time.Second), r.identify(ctx)); err != nil {
			return nil, err
		}
	}
	for _, p := range all {
		result := Result{Check: Peering, From: p.from.name, To: p.to.name, Status: Failed}
		peer, ok := p.peer()
		switch {
		case !ok:
			result.Detail = fmt.Sprintf("%s is not a peer of %s, so no other check runs between them", p.to.name, p.from.name)
			result.Fix = p.expand("run clustermesh connect --context {from-context} --to {to-context}")
		case unhealthy(p):
			result.Detail = strings.Join(append([]string{peer.State}, peer.Why...), ": ")
			result.Fix = p.expand("run clustermesh troubleshoot {to} --context {from-context}")
		default:
			result.Status = Passed
			result.Detail = "connected"
		}
		r.add(result)
		switch back, mutual := (pair{p.to, p.from}).peer(); {
		case !ok || !mutual:
		case peer.Scope.Limited() || back.Scope.Limited():
			r.add(Result{
				Check: PodToPod, From: p.from.name, To: p.to.name, Status: Skipped,
				Detail: "a scope excludes the test's namespace, so no other check runs between these clusters",
			})
		default:
			peered = append(peered, p)
		}
	}
	return peered, nil
}

// expand fills in the names in a message.
func (p pair) expand(text string) string {
	return strings.NewReplacer("{from}", p.from.name, "{to}", p.to.name, "{from-context}", p.from.Context, "{to-context}", p.to.Context).Replace(text)
}
