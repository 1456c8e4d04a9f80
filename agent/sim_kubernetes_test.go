package agent

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s/manifest"
	"causeway/k8s/manifestfile"
	kubeobjects "causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/lb/routing/publish"
	"causeway/observe/api"
	"causeway/testbed/sim/history"
)

// simAPIServer stands in for Kubernetes. It never fails, and takes its objects through
// the agents' API. The exporter and the controller's translation are real.
type simAPIServer struct {
	mu       sync.Mutex
	services map[string]lb.Service // by namespace
	backends map[string]lb.Backend // the EndpointSlices, by table key; replaced, never changed
	objects  map[routing.ID]gateway.Object
	// changed is closed and replaced by each change.
	changed chan struct{}

	// pods has each kubelet's last report, which outlives its node.
	pods map[string][]identity.Endpoint
	// stalled keeps the EndpointSlices from following the pods.
	stalled     bool
	podsChanged chan struct{}
}

func newSimAPIServer() *simAPIServer {
	return &simAPIServer{
		services: map[string]lb.Service{}, objects: map[routing.ID]gateway.Object{},
		changed: make(chan struct{}), pods: map[string][]identity.Endpoint{}, podsChanged: make(chan struct{}, 1),
	}
}

func (s *simAPIServer) change(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	close(s.changed)
	s.changed = make(chan struct{})
}

// follow calls read now and after each change, until ctx is done.
func (s *simAPIServer) follow(ctx context.Context, read func()) error {
	for {
		s.mu.Lock()
		read()
		changed := s.changed
		s.mu.Unlock()

		select {
		case <-changed:
		case <-ctx.Done():
			return nil
		}
	}
}

func (s *simAPIServer) setPods(node string, pods []identity.Endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pods[node] = pods
	wait.Notify(s.podsChanged)
}

func (s *simAPIServer) stallSlices(stalled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stalled = stalled
	wait.Notify(s.podsChanged)
}

// sliceDelay is how far the EndpointSlices lag behind the pods at best.
const sliceDelay = 500 * time.Millisecond

// runSliceController stands in for kube-controller-manager.
func (s *simAPIServer) runSliceController(ctx context.Context) {
	for {
		select {
		case <-s.podsChanged:
		case <-ctx.Done():
			return
		}
		if wait.Sleep(ctx, sliceDelay) {
			s.change(s.writeSlices)
		}
	}
}

func (s *simAPIServer) writeSlices() {
	if s.stalled {
		return
	}

	s.backends = map[string]lb.Backend{}
	for node, pods := range s.pods {
		for _, pod := range pods {
			b := lb.Backend{
				Cluster: "north", ClusterID: 3, Service: lb.Name{Namespace: pod.Namespace, Name: "web"}, Address: pod.Address,
				Node: node, Endpoint: pod.ID(), Ports: []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}}, Slice: "web",
			}
			s.backends[table.BackendKey(b)] = b
		}
	}
}

// Change and Delete implement serviceapi.Declarer.
func (s *simAPIServer) Change(_ context.Context, manifests []byte, _, _ bool) ([]api.ServiceResult, error) {
	declared, err := manifest.ParseServices(manifests)
	if err != nil {
		return nil, err
	}

	service := declared.Services[0].Service
	service.Cluster = "north"
	service.ClusterID = 3
	index := slices.Index(history.Namespaces, service.Name.Namespace)
	service.ClusterIPs = []netip.Addr{netip.AddrFrom4([4]byte{100, 64, 3, byte(10 + index)})}

	s.change(func() {
		s.services[service.Name.Namespace] = service
		s.objects[routing.ID{Kind: routing.KindService, Namespace: service.Name.Namespace, Name: "web"}] = &corev1.Service{
			Namespace: service.Name.Namespace, Name: "web", Annotations: service.Annotations,
			Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Protocol: corev1.ProtocolTCP, Port: 80}}},
		}
	})
	return nil, nil
}

func (s *simAPIServer) Delete(_ context.Context, name lb.Name) error {
	s.change(func() {
		delete(s.services, name.Namespace)
		delete(s.objects, routing.ID{Kind: routing.KindService, Namespace: name.Namespace, Name: name.Name})
	})
	return nil
}

// Handle takes the gateway objects.
func (s *simAPIServer) Handle(mux *http.ServeMux) {
	mux.HandleFunc("POST "+api.PathGatewayObjects, func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, s.applyObjects(r.Body))
	})
	mux.HandleFunc("DELETE "+api.PathGatewayObjects, func(w http.ResponseWriter, r *http.Request) {
		id := routing.ID{Kind: "RoutePolicy", Namespace: r.URL.Query().Get("namespace"), Name: "web"}
		s.change(func() { delete(s.objects, id) })
		api.Answer(w, nil, nil)
	})
}

func (s *simAPIServer) applyObjects(file io.Reader) error {
	data, _ := io.ReadAll(file)
	items, err := manifestfile.Parse(data)
	for _, it := range items {
		text := it.JSON
		var head metav1.PartialObjectMetadata
		if err := json.Unmarshal(text, &head); err != nil {
			return err
		}
		object := kubeobjects.NewObject(head.APIVersion, head.Kind)
		if err := json.Unmarshal(text, object); err != nil {
			return err
		}
		s.change(func() { s.objects[routing.ID{Kind: head.Kind, Namespace: head.Namespace, Name: head.Name}] = object })
	}
	return err
}

// runController publishes the gateway rows.
func (s *simAPIServer) runController(ctx context.Context, etcd kvstore.Store, log *slog.Logger) {
	_ = publish.Lead(ctx, etcd, publish.Config{Holder: "controller", Log: log}, func(ctx context.Context, term *publish.Term) error {
		translator := gateway.New(gateway.Config{Namespace: "causeway-system"})
		var known map[routing.ID]gateway.Object
		return s.follow(ctx, func() {
			for id := range known {
				if s.objects[id] == nil {
					translator.Delete(id)
				}
			}
			for id, object := range s.objects {
				if known[id] != object {
					translator.Put(object)
				}
			}
			known = maps.Clone(s.objects)
			term.Write(translator.Flush(time.Now()).Rows)
		})
	})
}

// startKubernetes stands in for kubernetesPart and exportPart.
func (a *simAgent) startKubernetes(_ context.Context, r *runner) error {
	if !a.cfg.Kubernetes.Enabled() {
		return nil
	}
	s := a.machine.world.apiServer
	r.api.AddRoutes(s.Handle)

	s.mu.Lock()
	a.copyServices(s)
	s.mu.Unlock()
	r.Go(func(ctx context.Context) error { return s.follow(ctx, func() { a.copyServices(s) }) })

	synced := make(chan struct{})
	a.exporter = clustermesh.NewExporter(clustermesh.ExporterConfig{
		Cluster: a.cfg.info(a.machine.id), Node: a.cfg.Node.Name, Store: a.etcd, Tables: a.tables, Synced: synced, Log: a.log,
		Tell: func(clustermesh.News) {},
	})
	r.problems.Register(a.exporter.Problems)
	r.Go(a.exporter.Run, infallible(func(ctx context.Context) {
		if awaitClosed(ctx, a.gatewayRows.rows.FirstListing()) {
			close(synced)
		}
	}))
	return nil
}

func (a *simAgent) copyServices(s *simAPIServer) {
	t := a.tables
	must := a.machine.world.must
	txn := t.DB.WriteTxn(t.Services, t.Backends, t.Stale)
	defer txn.Commit()

	for _, namespace := range history.Namespaces {
		service, declared := s.services[namespace]
		if !declared {
			must(table.Remove(txn, t.Services, "north/"+namespace+"/web"))
			continue
		}
		_, err := table.Put(txn, t.Services, service, table.Equal)
		must(err)
	}

	// Like k8s.Source, it writes only the differences.
	for key, b := range a.listed {
		if _, listed := s.backends[key]; !listed {
			must(table.RemoveBackend(txn, t, b))
		}
	}
	for key, b := range s.backends {
		if !b.Equal(a.listed[key]) {
			must(table.PutBackend(txn, t, b))
		}
	}
	a.listed = s.backends
}
