package connectivity

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/observe/diagnose/connectivity/probe"
)

// path is one direction between two clusters, in one IP family.
type path struct {
	pair
	family Family
	// broken is true if pods do not reach each other. Most checks would then
	// only repeat that.
	broken bool
}

// trial is a check on a path while it runs. Its status is empty until it fails,
// is skipped or is reported.
type trial struct {
	*path
	Result
	steps []step
}

// step is a probe from one pod of the path's first cluster.
type step struct {
	pod int
	probe.Probe
	result probe.Result
}

// begin returns a trial that passes with detail unless a step fails.
func (r *run) begin(p *path, check, detail string) *trial {
	t := &trial{path: p, Check: check, From: p.from.name, To: p.to.name, Family: p.family, Detail: detail}
	switch {
	case slices.Contains(r.Skip, check):
		t.skip("excluded by --skip")
	case p.broken && check != DNS:
		t.skip("needs " + PodToPod)
	}
	return t
}

func (t *trial) skip(reason string) {
	if t.Status == "" {
		t.Status = Skipped
		t.Detail = reason
	}
}

func (t *trial) fail(detail, fix string) {
	if t.Status == "" {
		t.Status, t.Detail, t.Fix = Failed, detail, t.expand(fix)
	}
}

func (t *trial) probe(pod int, p probe.Probe) { t.steps = append(t.steps, step{pod: pod, Probe: p}) }

// fromBoth adds a probe from each pod.
func (t *trial) fromBoth(p probe.Probe) {
	t.probe(0, p)
	t.probe(1, p)
}

// execute runs the steps of the undecided trials, with one exec per pod.
func (r *run) execute(ctx context.Context, retryTimeout time.Duration, trials []*trial) error {
	type client struct {
		*site
		pod int
	}
	batches := map[client][]*step{}
	for _, t := range trials {
		for i := range t.steps {
			if s := &t.steps[i]; t.Status == "" {
				batches[client{t.from, s.pod}] = append(batches[client{t.from, s.pod}], s)
			}
		}
	}
	tasks, ctx := errgroup.WithContext(ctx)
	for c, steps := range batches {
		tasks.Go(func() error {
			batch := probe.Batch{RetryTimeout: retryTimeout}
			pod := c.site.pod(c.pod).Name
			for _, s := range steps {
				batch.Probes = append(batch.Probes, s.Probe)
			}
			results, err := c.Probes.Probe(ctx, pod, batch)
			if err == nil && len(results) != len(steps) {
				err = fmt.Errorf("%d results for %d probes", len(results), len(steps))
			}
			if err != nil {
				return fmt.Errorf("%s: run probes in pod %s: %w", c.Context, pod, err)
			}
			for i, s := range steps {
				s.result = results[i]
			}
			return nil
		})
	}
	return tasks.Wait()
}

// attempt executes trials, and fails those with a failed step.
func (r *run) attempt(ctx context.Context, trials []*trial) error {
	if err := r.execute(ctx, r.RetryTimeout, trials); err != nil {
		return err
	}
	for _, t := range trials {
		failed := slices.DeleteFunc(slices.Clone(t.steps), func(s step) bool { return s.result.Error == "" })
		if len(failed) == 0 {
			continue
		}
		s := failed[0]
		pod := t.from.pod(failed[0].pod)
		target := s.Name
		if target == "" {
			target = s.Address.String()
		}
		what := fmt.Sprintf("%s %s", s.Kind, target)
		if s.Kind == probe.Denied {
			what = "TCP " + target
		}
		t.fail(fmt.Sprintf("%d of %d probes failed; %s from %s on %s: %s", len(failed), len(t.steps), what, pod.Name, pod.Node, s.result.Error), likelyCause(t, failed))
	}
	return nil
}

// conclude reports trials. Those that are still undecided have passed.
func (r *run) conclude(trials []*trial) {
	for _, t := range trials {
		if t.Status == "" {
			t.Status = Passed
		}
		r.add(t.Result)
	}
}
