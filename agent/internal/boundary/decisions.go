package boundary

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/kvstore/standing"
	"causeway/lb"
)

// decisionsPrefix is beside the Services' access controls, which the same nodes write.
const decisionsPrefix = kvstore.PrivatePrefix + "gateway/boundaries/"

// DecisionsConfig holds the dependencies of Decisions.
type DecisionsConfig struct {
	Cluster string
	File    string
	Tables  *table.Tables
	Store   kvstore.Store
	Memory  *Memory
	// Changed is called after Memory has changed. It must not block.
	Changed func()
	Now     func() time.Time
	Log     *slog.Logger
}

// Decisions keeps the boundaries of a cluster without Kubernetes in a durable set. If etcd
// loses a Service, nobody declares it again, and its clients would get a peer's Service of
// that name with all backends.
type Decisions struct {
	cfg DecisionsConfig
	set *durable.Set
	// incomplete is true if the saved copy may lack a boundary that the previous agent knew.
	incomplete bool
}

// savedDecisions is the contents of DecisionsConfig.File.
type savedDecisions struct {
	// Cluster keeps a node that has moved from merging another cluster's boundaries.
	Cluster string `json:"cluster"`
	durable.Copy
}

// NewDecisions passes the saved copy on to the Memory.
func NewDecisions(cfg DecisionsConfig) *Decisions {
	d := &Decisions{cfg: cfg}
	isService := func(key string) bool { return strings.Count(key, "/") == 1 }
	d.set = durable.New(durable.Config{
		Prefix: decisionsPrefix, Valid: isService, Store: cfg.Store, Changed: d.apply, Now: cfg.Now, Log: cfg.Log,
	})

	var saved savedDecisions
	intact, _ := statefile.Load("decided-boundaries.json", cfg.File, cfg.Log, statefile.JSON(&saved))
	d.incomplete = statefile.WasUsed(cfg.File) && (!intact || statefile.Outdated(cfg.File))
	if d.incomplete {
		d.set.Expect()
		cfg.Memory.setDecided(nil, true)
	}
	if intact && saved.Cluster == cfg.Cluster {
		d.set.Restore(saved.Copy)
	}
	return d
}

// apply enforces and saves a new copy.
func (d *Decisions) apply(c durable.Copy, state standing.State) {
	unknown := d.incomplete && !state.IsListed()
	selectors := selectorsOf(c)
	d.cfg.Memory.setDecided(selectors, unknown)
	d.cfg.Changed()
	if unknown || c.Version() == 0 {
		return
	}

	data, _ := json.Marshal(savedDecisions{d.cfg.Cluster, c}) // Bytes and numbers always encode.

	// Failures are retried and reported.
	_ = statefile.MarkUsed(d.cfg.File, len(selectors) > 0)
	_ = statefile.SaveOrFlag(d.cfg.File, data)
}

func selectorsOf(c durable.Copy) map[lb.Name]lb.ClusterSelector {
	selectors := map[lb.Name]lb.ClusterSelector{}
	for key, value := range c.Values() {
		selectors[nameOf(key)] = lb.ClusterSelector(value)
	}
	return selectors
}

// Record notes the boundaries of Services that were just stored. "" stands for none, or
// for a deleted Service. It does nothing if d is nil.
func (d *Decisions) Record(ctx context.Context, selectors map[lb.Name]lb.ClusterSelector) error {
	if d == nil || len(selectors) == 0 {
		return nil
	}
	known, err := d.set.Read(ctx)
	if err != nil {
		return recordError(err)
	}

	bounded := selectorsOf(known)
	changes := map[string][]byte{}
	for name, selector := range selectors {
		if selector != "" {
			changes[name.String()] = []byte(selector)
		} else if bounded[name] != "" {
			changes[name.String()] = nil
		}
	}
	if len(changes) == 0 {
		return nil
	}

	if err := d.set.Change(ctx, changes); err != nil {
		return recordError(err)
	}
	return nil
}

func recordError(err error) error {
	return fmt.Errorf("%w; the Services are changed, but may keep their earlier boundaries: see clustermesh status", err)
}

// Run follows etcd, and writes back what it lacks, until ctx is done.
func (d *Decisions) Run(ctx context.Context) error {
	d.set.Run(ctx)
	return nil
}

// Problems describes the boundaries that are unknown, or that their Services lack.
func (d *Decisions) Problems() (all problem.List) {
	if d.set.BothCopiesLost() {
		return problem.List{problem.New(problem.Boundary, "this node and etcd have both lost the Services' boundaries, "+
			"so the Services that only peers declare have no backends here: start the other nodes' agents, restore a backup, "+
			"or apply all Services with a boundary in one command; if none has one, remove %s* and restart the agent",
			d.cfg.File)}
	}
	if err := d.set.Failure(); err != nil {
		return problem.List{problem.New(problem.Boundary, "etcd lacks boundaries that this node has, and rejects them: %v", err)}
	}

	known, state := d.set.Current()
	if d.incomplete && !state.IsListed() {
		return problem.List{problem.New(problem.Boundary, "the Services that only peers declare have no backends here until "+
			"this node has read the boundaries from etcd, because %s is damaged or outdated", d.cfg.File)}
	}

	selectors := selectorsOf(known)
	read := d.cfg.Tables.DB.ReadTxn()
	byText := func(a, b lb.Name) int { return strings.Compare(a.String(), b.String()) }
	for _, name := range slices.SortedFunc(maps.Keys(selectors), byText) {
		local := lb.ServiceView{Declared: d.cfg.Tables.ServicesNamed(read, name)}.Of(d.cfg.Cluster)
		if len(all) < maxProblems && (local == nil || lb.OnlyClusters(local.Annotations) != selectors[name]) {
			all = append(all, problem.New(problem.Boundary, "service %s keeps the boundary %q, which the stored "+
				"Service lacks, as after a loss of etcd: apply the Service again, with or without %s",
				name, selectors[name], lb.AnnotationOnlyClusters).About(problem.Service, name))
		}
	}
	return all
}
