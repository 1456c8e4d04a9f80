package proxy

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/observe/api"
)

// upgradeTimeout limits a manual upgrade.
const upgradeTimeout = 30 * time.Second

// View implements the L7 part of the local API.
type View struct {
	Proxies   *Proxies
	Routes    func() []lb.Route
	Fallbacks func() (uint64, error)
	Feed      *Feed
	// Gateway supervises the gateway proxy, and Routed reports whether a route
	// sends requests to a service. Both may be nil.
	Gateway *Proxies
	Routed  func(lb.Name) bool
}

// gateway returns the gateway proxy's processes.
func (v *View) gateway() proxiesView {
	if v.Gateway == nil {
		return proxiesView{}
	}
	return v.Gateway.snapshot()
}

// Section adds the L7 summary to a status, and returns the proxies' problems.
func (v *View) Section(status *api.Status) problem.List {
	services := map[lb.Name]struct{}{}
	for _, r := range v.Routes() {
		services[r.Port.Service] = struct{}{}
	}
	pods := v.Proxies.snapshot()
	gateway := v.gateway()
	status.L7 = api.L7Summary{
		Services: len(services), PID: pods.pid(), Draining: len(pods.retiring), GatewayPID: gateway.pid(),
		GatewayDraining: len(gateway.retiring),
	}
	problems := slices.Concat(pods.problems, gateway.problems)
	var err error
	if status.L7.Fallbacks, err = v.Fallbacks(); err != nil {
		problems = append(problems, problem.New(problem.L7Proxy,
			"cannot read the counter of connections that fell back to L4: %v", err))
	}
	return append(problems, v.Failovers()...)
}

// Failovers describes the ports for which a proxy has found a cluster failing. Of a proxy that
// has stopped responding, it says only that.
func (v *View) Failovers() (problems problem.List) {
	var messages []string
	for _, proxies := range []*Proxies{v.Proxies, v.Gateway} {
		if proxies == nil {
			continue
		}
		current := proxies.snapshot().current
		if current == nil {
			continue
		}

		if since, silent := current.silentSince(); silent {
			problems = append(problems, problem.New(problem.L7Proxy,
				"the %s does not respond, so it is unknown whether its requests succeed", proxies.role.name).
				About(problem.Object, proxies.role.name).
				Began(since))
			continue
		}
		messages = append(messages, current.snapshot().Failovers...)
	}
	return append(problems, problem.Reported(problem.ClusterFailing, messages...).Sorted()...).Degrading()
}

// reportPatience keeps a stuck proxy from delaying the list of services and the history.
const reportPatience = time.Second

// Report returns the ports of the pods' proxy or the gateway's, and its start. Both are zero
// if no such proxy runs.
func (v *View) Report(gateway bool) (ports []state.PortStatus, started time.Time, err error) {
	current := v.Proxies.snapshot().current
	if gateway {
		current = v.gateway().current
	}
	if current == nil {
		return nil, time.Time{}, nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), reportPatience)
	defer cancel()
	ports, err = current.admin.ports(ctx)
	return ports, current.started, err
}

// Shares returns how the pods' proxy or the gateway's divides each port's requests. If the
// pods' proxy does not respond, its ports have only the code [api.CodeUnknown].
func (v *View) Shares(gateway bool) map[lb.PortKey]*api.Serving {
	ports, _, err := v.Report(gateway)
	all := map[lb.PortKey]*api.Serving{}
	if err != nil && !gateway {
		for _, r := range v.Routes() {
			all[r.Port] = &api.Serving{Code: api.CodeUnknown}
		}
	}

	for _, p := range ports {
		shares := map[string]float64{}
		for cluster, share := range p.Shares {
			if share > 0 {
				shares[sanitize(cluster)] = share
			}
		}
		if len(shares) > 0 {
			all[p.Route.Port] = &api.Serving{
				Shares: shares, Reason: sanitize(p.Reason), Code: sanitize(p.Code), Failing: sanitizeList(p.Failing, "clusters"),
			}
		}
	}
	return all
}

// describeAll queries all proxies.
func (v *View) describeAll(ctx context.Context) (out api.L7, err error) {
	out.Routes = v.Routes()
	if out.Routes == nil {
		out.Routes = []lb.Route{}
	}
	out.Proxies, out.GatewayProxies = describe(ctx, v.Proxies.snapshot().all()), describe(ctx, v.gateway().all())
	out.Fallbacks, err = v.Fallbacks()
	return out, err
}

func describe(ctx context.Context, all []*process) []api.L7Proxy {
	out := make([]api.L7Proxy, len(all))
	var wg sync.WaitGroup
	for i, proc := range all {
		wg.Go(func() {
			p := &out[i]
			p.ProxyStatus = proc.snapshot()
			ports, err := proc.admin.ports(ctx)
			p.Ports = ports
			if err != nil {
				p.Error = err.Error()
			}
			if p.Ports == nil {
				p.Ports = []state.PortStatus{}
			}
		})
	}
	wg.Wait()
	return out
}

// Handle registers the local API's L7 handlers.
func (v *View) Handle(mux *http.ServeMux) {
	mux.Handle("GET "+api.PathL7Updates, v.Feed)
	mux.HandleFunc("GET "+api.PathL7, func(w http.ResponseWriter, r *http.Request) {
		all, err := v.describeAll(r.Context())
		api.Answer(w, all, err)
	})
	mux.HandleFunc("GET "+api.PathL7Tap, v.tap)
	mux.HandleFunc("POST "+api.PathL7Upgrade, v.upgrade)
}

func (v *View) upgrade(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), upgradeTimeout)
	defer cancel()
	done := api.L7Upgraded{Before: v.Proxies.snapshot().pid(), GatewayBefore: v.gateway().pid()}
	err := v.Proxies.Upgrade(ctx)
	if v.Gateway != nil && (err == nil || errors.Is(err, errNoProxyNeeded)) {
		if gatewayErr := v.Gateway.Upgrade(ctx); gatewayErr == nil {
			err = nil
		} else if !errors.Is(gatewayErr, errNoProxyNeeded) {
			err = fmt.Errorf("replacing the gateway proxy: %w", gatewayErr)
		}
	}
	done.PID, done.GatewayPID = v.Proxies.snapshot().pid(), v.gateway().pid()
	api.Answer(w, done, err)
}

// tap streams the requests that the proxies see, until the client disconnects.
func (v *View) tap(w http.ResponseWriter, r *http.Request) {
	service := r.FormValue("service")
	sample := r.FormValue("sample")
	namespace, name, ok := strings.Cut(service, "/")
	if sample == "" {
		sample = "100"
	}
	percent, err := strconv.ParseFloat(sample, 64)
	if !ok || namespace == "" || name == "" || err != nil || !(percent > 0 && percent <= 100) {
		api.Answer(w, nil, api.Invalid("want service=NAMESPACE/NAME, and sample as a percentage above 0 and up to 100"))
		return
	}
	// A plain name stands for the ServiceImport if the local Service is not proxied.
	asked := lb.Name{Namespace: namespace, Name: name}
	names := []lb.Name{lb.StoredName(asked), lb.DerivedName(asked)}
	i := slices.IndexFunc(names, func(name lb.Name) bool {
		return (v.Routed != nil && v.Routed(name)) ||
			slices.ContainsFunc(v.Routes(), func(r lb.Route) bool { return r.Port.Service == name })
	})
	if i < 0 {
		api.Answer(w, nil,
			api.Missing("service %s does not use L7 load balancing on this node; see clustermesh l7 list", service))
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	if out.Flush() != nil {
		return
	}
	v.mergeTaps(r.Context(), "/v1/tap?service="+names[i].String()+"&sample="+sample, func(record *state.TapRecord) error {
		if err := json.NewEncoder(w).Encode(record); err != nil {
			return err
		}
		return out.Flush()
	})
}

// mergeTaps calls handle for the records of all proxies, one at a time, including
// proxies that start later. It returns when ctx is done or handle fails.
func (v *View) mergeTaps(ctx context.Context, path string, handle func(*state.TapRecord) error) {
	ctx, cancel := context.WithCancel(ctx)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	records := make(chan *state.TapRecord)
	tapped := map[*process]bool{}
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	for {
		for _, proc := range append(v.Proxies.snapshot().all(), v.gateway().all()...) {
			if tapped[proc] {
				continue
			}
			tapped[proc] = true
			readers.Go(func() { proc.readTap(ctx, path, records) })
		}
		select {
		case r := <-records:
			if handle(r) != nil {
				return
			}
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (proc *process) readTap(ctx context.Context, path string, to chan<- *state.TapRecord) {
	body, err := proc.admin.open(ctx, http.MethodGet, path)
	if err != nil {
		return
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	for lines.Buffer(nil, maxStatusBytes); lines.Scan(); {
		var r state.TapRecord
		if json.Unmarshal(lines.Bytes(), &r) != nil {
			return
		}
		select {
		case to <- &r:
		case <-ctx.Done():
			return
		}
	}
}
