package agent

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/agent/internal/handover"
	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/internal/cilium"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// handoverPart applies what "clustermesh migrate mesh" has taken over from Cilium's
// ClusterMesh.
type handoverPart struct {
	noClose
	cfg              Config
	log              *slog.Logger
	tables           *table.Tables
	bpf              *datapath.Datapath
	balancer         *services.Deriver
	kubernetes       *watch.Source
	kubernetesSynced <-chan struct{}

	// sawMesh is set once ClusterMesh's API server is seen. With an external etcd, it has none.
	sawMesh atomic.Bool
	ports   handover.PortShortage

	mu      sync.Mutex
	state   cilium.Handover
	changed chan struct{}
	err     error
}

func (p *handoverPart) stateFile() string { return filepath.Join(p.cfg.StateDir, "handover.json") }
func (p *handoverPart) meshFile() string  { return filepath.Join(p.cfg.StateDir, "handover-mesh") }

// Start restores the state, since the API server may be down.
func (p *handoverPart) Start(_ context.Context, r *runner) error {
	if !p.cfg.Cluster.Standby {
		return nil
	}
	state, _ := cilium.ParseHandover("")
	_, _ = statefile.Load("handover.json", p.stateFile(), p.log, func(saved []byte) (err error) {
		state, err = cilium.ParseHandover(string(saved))
		return err
	})
	_, err := os.Stat(p.meshFile())
	p.sawMesh.Store(err == nil)
	p.changed = make(chan struct{})
	r.api.AddToStatus(func(s *api.Status) { s.Migration = p.stage() })
	r.api.AddRoute("GET "+api.PathHandover, p.serveReport)
	r.problems.Register(p.problems)
	r.Go(func(ctx context.Context) error { return watch.FollowHandover(ctx, p.kubernetes, p.set) })
	return p.apply(state)
}

func (p *handoverPart) set(text string) {
	state, err := cilium.ParseHandover(text)
	if err == nil {
		_ = statefile.Save(p.stateFile(), []byte(text)) // It is retried and reported.
		err = p.apply(state)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.err = err
}

func (p *handoverPart) apply(state cilium.Handover) error {
	if err := p.bpf.Tunnels().SetHandover(state.All, state.Finished); err != nil {
		return err
	}
	p.balancer.SetHandover(state)
	p.log.Info("applying the handover from ClusterMesh", "stage", state.Stage())
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.changed)
	p.state = state
	p.changed = make(chan struct{})
	return nil
}

func (p *handoverPart) current() (cilium.Handover, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state, p.err
}

// unfinished reports whether ClusterMesh is still needed. The channel is closed on a change.
func (p *handoverPart) unfinished() (bool, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cfg.Cluster.Standby && !p.state.Finished, p.changed
}

func (p *handoverPart) stage() string {
	state, _ := p.current()
	return state.Stage()
}

func (p *handoverPart) serveReport(w http.ResponseWriter, _ *http.Request) {
	if !wait.IsClosed(p.kubernetesSynced) {
		api.Answer(w, nil, api.Unavailable("the agent has not listed the Services yet"))
		return
	}
	state, _ := p.current()
	report, err := handover.Compare(p.tables, p.cfg.Cluster.Name, state)
	api.Answer(w, report, err)
}

func (p *handoverPart) problems() problem.List {
	state, err := p.current()
	if err != nil {
		return problem.List{problem.New(problem.PodNetwork,
			"the migration stays at stage %s: %v", state.Stage(), err)}
	}
	if state.Finished || !wait.IsClosed(p.kubernetesSynced) {
		return nil
	}
	return slices.Concat(p.missingMesh(), handover.UnreachablePeers(p.tables),
		p.ports.Problems(p.bpf.Tunnels().UnreservedPorts(), time.Now()))
}

func (p *handoverPart) missingMesh() problem.List {
	for s := range p.tables.Services.Objects(p.tables.DB.ReadTxn()) {
		if s.Cluster == p.cfg.Cluster.Name && s.Name.Name == cilium.MeshService {
			if !p.sawMesh.Swap(true) {
				_ = statefile.Mark(p.meshFile(), true) // It is retried and reported.
			}
			return nil
		}
	}
	if !p.sawMesh.Load() {
		return nil
	}
	return problem.List{problem.New(problem.PodNetwork,
		"traffic is still left to Cilium's ClusterMesh, but its Service %s is gone",
		cilium.MeshService).
		Fix("enable it again, or run \"clustermesh migrate mesh\" with --all and then --finish")}
}
