package watch

import (
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/config/crd"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/k8s/internal/apitest"
	"causeway/k8s/internal/fields"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// mesh is two clusters: east has a real API server, and west exists only as
// table rows.
type mesh struct {
	*harness
	settled atomic.Bool
	changed [2]chan struct{}
}

// joinMesh runs MCS-API in east until the test ends. The CRDs are installed
// after the agents have started.
func joinMesh(t *testing.T) *mesh {
	api := apitest.Start(t)
	m := &mesh{
		harness: newHarness(t, api, api.Kubeconfig(t, apitest.AdminToken)).run().waitSynced(),
		changed: [2]chan struct{}{make(chan struct{}, 1), make(chan struct{}, 1)},
	}
	m.settled.Store(true)
	ctx, cancel := context.WithCancel(context.Background())
	tasks, ctx := errgroup.WithContext(ctx)
	controller := guardOf(t, m.Source)
	config := func(i int) MirrorConfig {
		return MirrorConfig{
			Controller: controller, Changed: m.changed[i], Settled: func(string) bool { return m.settled.Load() },
			View: func(txn statedb.ReadTxn, name lb.Name) lb.ServiceView {
				return lb.ServiceView{Self: "east", SelfID: 1, Declared: m.tables.ServicesNamed(txn, name)}
			},
		}
	}
	tasks.Go(func() error { return m.Multicluster(ctx, config(0)) })
	tasks.Go(func() error { return m.Mirror(ctx, config(1)) })
	t.Cleanup(func() {
		cancel()
		if err := tasks.Wait(); err != nil {
			t.Error(err)
		}
	})
	for _, text := range [][]byte{crd.ServiceExportCRD, crd.ServiceImportCRD} {
		err := api.Client.CoreV1().RESTClient().Post().AbsPath(
			"/apis/apiextensions.k8s.io/v1/customresourcedefinitions").SetHeader("Content-Type", "application/yaml").Body(text).Do(t.Context()).Error()
		if err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func (m *mesh) delete(t *testing.T, resource string, name lb.Name) error {
	return m.mcs.Delete().Namespace(name.Namespace).Resource(resource).Name(name.Name).Do(t.Context()).Error()
}

// until waits until f reports nothing missing.
func (m *mesh) until(t *testing.T, what string, f func() (missing string)) {
	t.Helper()
	var missing string
	if !testenv.Poll(waitTimeout, func() bool { missing = f(); return missing == "" }) {
		t.Fatalf("%s: %s", what, missing)
	}
}

// export creates a ServiceExport as soon as its CRD is served.
func (m *mesh) export(t *testing.T, name lb.Name, spec v1beta1.ServiceExportSpec) {
	t.Helper()
	m.until(t, "ServiceExport", func() string {
		err := m.mcs.Post().Namespace(name.Namespace).Resource("serviceexports").
			Body(&v1beta1.ServiceExport{Name: name.Name, Spec: spec}).
			Do(t.Context()).Error()
		if err != nil {
			return err.Error()
		}
		return ""
	})
}

// conditions waits for a ServiceExport's conditions, as
// "Conflict=False/NoConflicts Ready=… Valid=…".
func (m *mesh) conditions(t *testing.T, name lb.Name, want string) {
	t.Helper()
	m.until(t, want, func() string {
		var e v1beta1.ServiceExport
		if err := m.mcs.Get().Namespace(name.Namespace).Resource("serviceexports").Name(name.Name).
			Do(t.Context()).Into(&e); err != nil {
			return err.Error()
		}
		has := map[string]string{}
		for _, c := range e.Status.Conditions {
			has[c.Type] = fmt.Sprintf("%s=%s/%s", c.Type, c.Status, c.Reason)
			if c.ObservedGeneration != e.Generation || c.LastTransitionTime.IsZero() {
				return fmt.Sprintf("%+v is not of generation %d", c, e.Generation)
			}
		}
		if got := strings.TrimSpace(has["Valid"] + " " + has["Ready"] + " " + has["Conflict"]); got != want {
			return fmt.Sprintf("it is %q: %+v", got, e.Status.Conditions)
		}
		return ""
	})
}

// imported waits until ok accepts a ServiceImport, or until it is gone if ok is
// nil.
func (m *mesh) imported(
	t *testing.T, what string, name lb.Name, ok func(*v1beta1.ServiceImport) bool,
) (i v1beta1.ServiceImport) {
	t.Helper()
	m.until(t, what, func() string {
		i = v1beta1.ServiceImport{}
		err := m.mcs.Get().Namespace(name.Namespace).Resource("serviceimports").Name(name.Name).Do(t.Context()).Into(&i)
		if (err == nil && (ok == nil || !ok(&i))) || (err != nil && ok != nil) {
			return fmt.Sprintf("there is %+v, %v", i, err)
		}
		return ""
	})
	return i
}

// west sets or removes cluster west's export of a service.
func (m *mesh) west(t *testing.T, name lb.Name, e *lb.Export) {
	t.Helper()
	txn := m.tables.DB.WriteTxn(m.tables.Services)
	defer txn.Commit()
	key := lb.DerivedName(name)
	if e == nil {
		if err := table.Remove(txn, m.tables.Services, "west/"+key.String()); err != nil {
			t.Fatal(err)
		}
		return
	}
	row := lb.Service{
		Cluster: "west", ClusterID: 2, Name: key, Global: true, Shared: true, Affinity: lb.AffinityNone, ClusterIPs: []netip.Addr{netip.MustParseAddr("10.97.0.1")},
		Annotations: map[string]string{lb.AnnotationImport: name.Name, lb.AnnotationExport: lb.EncodeExport(*e)},
	}
	if _, _, err := m.tables.Services.Insert(txn, table.NewRow(row)); err != nil {
		t.Fatal(err)
	}
}

// slices waits for a multi-cluster service's EndpointSlices, in mirrorText's
// format.
func (m *mesh) slices(t *testing.T, name lb.Name, want ...string) {
	t.Helper()
	m.until(t, "EndpointSlices", func() string {
		list, err := m.api.Client.DiscoveryV1().EndpointSlices(name.Namespace).List(t.Context(), metav1.ListOptions{
			LabelSelector: v1beta1.LabelServiceName + "=" + name.Name,
		})
		if err != nil {
			return err.Error()
		}
		if got := mirrorText(list.Items); !reflect.DeepEqual(got, append([]string{}, want...)) {
			return fmt.Sprintf("there are %q, want %q", got, want)
		}
		return ""
	})
}

func httpService(name string) *corev1.Service {
	s := plainService(name)
	s.Spec.Ports[0].Name = "http"
	return s
}

// TestMulticluster tests ServiceExports against a real API server.
func TestMulticluster(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	m := joinMesh(t)
	const exported, noConflicts = "Valid=True/Valid Ready=True/Exported ", "Conflict=False/NoConflicts"
	for name, test := range map[string]func(t *testing.T, name lb.Name, create func(*corev1.Service)){
		"exported here": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			m.export(t, name, v1beta1.ServiceExportSpec{
				ExportedLabels:      map[string]string{"team": "shop"},
				ExportedAnnotations: map[string]string{"note": "a b"},
			})
			m.conditions(t, name, "Valid=False/NoService Ready=False/Failed "+noConflicts)
			shop := httpService(name.Name)
			shop.Spec.SessionAffinity, shop.Spec.SessionAffinityConfig = affinity(10)
			shop.Spec.TrafficDistribution = fields.Pointer("PreferClose")
			shop.Spec.Ports = append(shop.Spec.Ports, corev1.ServicePort{
				Name: "sctp", Port: 142, Protocol: corev1.ProtocolSCTP,
			})
			create(shop)
			m.conditions(t, name, exported+noConflicts)
			i := m.imported(t, "with an address", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) > 0 && len(i.Status.Clusters) > 0
			})
			derived, err := m.api.Client.CoreV1().Services(name.Namespace).Get(t.Context(),
				i.Annotations[annotationDerived], metav1.GetOptions{})
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(i.Spec.IPs, derived.Spec.ClusterIPs) || len(i.Spec.IPs) != len(i.Spec.IPFamilies) ||
				derived.OwnerReferences[0].UID != i.UID || len(derived.Spec.Selector) > 0 {
				t.Errorf("the import %+v is not of the derived Service %+v", i.Spec, derived)
			}
			if i.Spec.Type != v1beta1.ClusterSetIP || len(i.Spec.Ports) != 2 ||
				!reflect.DeepEqual(i.Spec.SessionAffinityConfig, shop.Spec.SessionAffinityConfig) ||
				fields.Value(i.Spec.TrafficDistribution) != "PreferClose" ||
				fields.Value(i.Spec.InternalTrafficPolicy) != corev1.ServiceInternalTrafficPolicyCluster ||
				i.Labels["team"] != "shop" || i.Annotations["note"] != "a b" ||
				i.Status.Clusters[0].Cluster != "east" || i.Status.EndpointSliceObjects != "Present" {
				t.Errorf("it is %+v", i)
			}
			m.slices(t, name, "east: http=8080/TCP; 10.1.0.5 rs")
			m.wait(func(read statedb.ReadTxn) string {
				for _, b := range m.tables.BackendsOf(read, lb.DerivedName(name)) {
					if b.Address.String() == "10.1.0.5" && b.Node == "node1" && b.Endpoint == name.Namespace+"/pod" {
						return ""
					}
				}
				return "the derived Service has no backend"
			})
			m.Event(lb.DerivedName(name), EventWarning, servicerow.ReasonNoHealthyBackend, "none")
			m.until(t, "an Event where its author looks", func() string {
				list, err := m.api.Client.CoreV1().Events(name.Namespace).List(t.Context(), metav1.ListOptions{
					FieldSelector: "involvedObject.kind=ServiceExport,involvedObject.name=" + name.Name,
				})
				if err != nil || len(list.Items) != 1 {
					return fmt.Sprintf("%v, %v", list, err)
				}
				return ""
			})
		},
		"exported there": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			create(httpService(name.Name)) // not exported
			m.west(t, name, &lb.Export{
				Since: 1, Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}},
				Families: []string{"IPv4"},
			})
			m.imported(t, "with an address", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) == 1 && len(i.Status.Clusters) == 1 && i.Status.Clusters[0].Cluster == "west"
			})
			m.slices(t, name)
			m.west(t, name, nil)
			m.imported(t, "gone", name, nil)
		},
		"in conflict": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			create(httpService(name.Name))
			m.export(t, name, v1beta1.ServiceExportSpec{})
			m.slices(t, name, "east: http=8080/TCP; 10.1.0.5 rs")
			m.west(t, name, &lb.Export{
				Since: 1, Headless: true, Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 81}},
				InternalTrafficPolicy: "Cluster",
			})
			m.conditions(t, name, exported+"Conflict=True/PortConflict,TypeConflict,IPFamilyConflict")
			m.imported(t, "the older one's", name, func(i *v1beta1.ServiceImport) bool {
				return i.Spec.Type == v1beta1.Headless && len(i.Spec.IPs) == 0 && len(i.Spec.Ports) == 1 &&
					i.Spec.Ports[0].Port == 81 && len(i.Status.Clusters) == 2
			})
			m.west(t, name, nil)
			m.conditions(t, name, exported+noConflicts)
			m.imported(t, "the own one's", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) > 0 && i.Spec.Ports[0].Port == 80
			})
		},
		"changed by somebody": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			create(httpService(name.Name))
			m.export(t, name, v1beta1.ServiceExportSpec{})
			m.imported(t, "there", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) > 0 && len(i.Status.Clusters) > 0
			})
			m.slices(t, name, "east: http=8080/TCP; 10.1.0.5 rs")
			patch := func(client rest.Interface, resource, object, text string) {
				t.Helper()
				if err := client.Patch(types.MergePatchType).Namespace(name.Namespace).Resource(resource).Name(object).
					Body([]byte(text)).Do(t.Context()).Error(); err != nil {
					t.Fatal(err)
				}
			}
			services := m.api.Client.CoreV1().Services(name.Namespace)
			derived := lb.DerivedName(name).Name
			patch(m.api.Client.CoreV1().RESTClient(), "services", derived,
				`{"spec":{"ports":[{"name":"http","port":81}]}}`)
			patch(m.mcs, "serviceimports", name.Name, `{"spec":{"ips":["192.0.2.1"]}}`)
			m.until(t, "put right", func() string {
				s, err := services.Get(t.Context(), derived, metav1.GetOptions{})
				if err != nil || len(s.Spec.Ports) != 1 || s.Spec.Ports[0].Port != 80 {
					return fmt.Sprintf("%+v, %v", s, err)
				}
				return ""
			})
			m.imported(t, "put right", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) > 0 && i.Spec.IPs[0] != "192.0.2.1"
			})
			// This changes the export, but no row.
			patch(m.api.Client.CoreV1().RESTClient(), "services", name.Name,
				`{"spec":{"trafficDistribution":"PreferClose"}}`)
			m.imported(t, "as the Service is now", name, func(i *v1beta1.ServiceImport) bool {
				return fields.Value(i.Spec.TrafficDistribution) == "PreferClose"
			})
			if err := m.delete(t, "serviceimports", name); err != nil {
				t.Fatal(err)
			}
			m.imported(t, "back", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Spec.IPs) > 0 && len(i.Status.Clusters) > 0
			})
		},
		"an alias": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			create(&corev1.Service{
				Name: name.Name,
				Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: "example.com"},
			})
			m.export(t, name, v1beta1.ServiceExportSpec{})
			m.conditions(t, name, "Valid=False/InvalidServiceType Ready=False/Failed "+noConflicts)
			m.imported(t, "none", name, nil)
		},
		"headless": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			service := httpService(name.Name)
			service.Spec.ClusterIP = corev1.ClusterIPNone
			create(service)
			m.export(t, name, v1beta1.ServiceExportSpec{})
			m.imported(t, "headless", name, func(i *v1beta1.ServiceImport) bool {
				return i.Spec.Type == v1beta1.Headless && len(i.Spec.IPs) == 0 && len(i.Spec.IPFamilies) > 0
			})
			m.slices(t, name, "east: http=8080/TCP; 10.1.0.5 rs")
		},
		"by both, then by none": func(t *testing.T, name lb.Name, create func(*corev1.Service)) {
			create(httpService(name.Name))
			m.export(t, name, v1beta1.ServiceExportSpec{})
			m.west(t, name, &lb.Export{
				Since: time.Now().Unix() + 100, Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}},
				Families: []string{"IPv4"}, InternalTrafficPolicy: "Cluster",
			})
			both := m.imported(t, "by both", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Status.Clusters) == 2
			})
			if err := m.delete(t, "serviceexports", name); err != nil {
				t.Fatal(err)
			}
			left := m.imported(t, "by west", name, func(i *v1beta1.ServiceImport) bool {
				return len(i.Status.Clusters) == 1 && i.Status.Clusters[0].Cluster == "west"
			})
			if left.UID != both.UID || !reflect.DeepEqual(left.Spec.IPs, both.Spec.IPs) {
				t.Errorf("clients lose %v for %v", both.Spec.IPs, left.Spec.IPs)
			}
			m.slices(t, name)
			m.west(t, name, nil)
			m.imported(t, "gone", name, nil)
			_, err := m.api.Client.CoreV1().Services(name.Namespace).Get(t.Context(), lb.DerivedName(name).Name,
				metav1.GetOptions{})
			if err == nil {
				t.Error("the derived Service is still there")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			name := lb.Name{
				Namespace: m.namespace(strings.ReplaceAll(strings.ReplaceAll(name, " ", "-"), ",", "")), Name: "shop",
			}
			test(t, name, func(s *corev1.Service) {
				t.Helper()
				if _, err := m.api.Client.CoreV1().Services(name.Namespace).Create(t.Context(), s,
					metav1.CreateOptions{}); err != nil {
					t.Fatal(err)
				}
				slice := &discoveryv1.EndpointSlice{
					Name: "shop-a", Labels: map[string]string{discoveryv1.LabelServiceName: s.Name}, AddressType: discoveryv1.AddressTypeIPv4,
					Ports: []discoveryv1.EndpointPort{{Name: fields.Pointer("http"), Port: fields.Pointer(int32(8080))}},
					Endpoints: []discoveryv1.Endpoint{{
						Addresses: []string{"10.1.0.5"}, NodeName: fields.Pointer("node1"),
						TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: name.Namespace, Name: "pod"},
					}},
				}
				if _, err := m.api.Client.DiscoveryV1().EndpointSlices(name.Namespace).Create(t.Context(), slice,
					metav1.CreateOptions{}); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
	t.Run("a cluster that is not known yet", func(t *testing.T) {
		name := lb.Name{Namespace: m.namespace("unknown"), Name: "shop"}
		m.west(t, name, &lb.Export{
			Since: 1, Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}}, Families: []string{"IPv4"},
		})
		before := m.imported(t, "there", name, func(i *v1beta1.ServiceImport) bool {
			return len(i.Spec.IPs) == 1 && len(i.Status.Clusters) == 1
		})
		if _, err := m.api.Client.CoreV1().Services(name.Namespace).Create(t.Context(), httpService(name.Name),
			metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		m.export(t, name, v1beta1.ServiceExportSpec{})
		exported := func(want bool) {
			t.Helper()
			m.until(t, fmt.Sprintf("exported here: %t", want), func() string {
				s, err := m.api.Client.CoreV1().Services(name.Namespace).Get(t.Context(), lb.DerivedName(name).Name,
					metav1.GetOptions{})
				if err != nil || (s.Annotations[lb.AnnotationExport] != "") != want {
					return fmt.Sprintf("%+v, %v", s, err)
				}
				return ""
			})
		}
		exported(true)
		m.settled.Store(false)
		m.west(t, name, nil)
		if err := m.delete(t, "serviceexports", name); err != nil {
			t.Fatal(err)
		}
		exported(false)
		other := lb.Name{Namespace: name.Namespace, Name: "later"}
		m.west(t, other, &lb.Export{Since: 1, Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}}})
		m.imported(t, "what comes later", other, func(i *v1beta1.ServiceImport) bool { return len(i.Spec.IPs) > 0 })
		now := m.imported(t, "kept", name, func(*v1beta1.ServiceImport) bool { return true })
		if now.UID != before.UID || !reflect.DeepEqual(now.Spec, before.Spec) || len(now.Status.Clusters) != 1 {
			t.Errorf("it was %+v and is %+v", before, now)
		}
		m.settled.Store(true)
		m.changed[0] <- struct{}{}
		m.imported(t, "gone", name, nil)
	})
}
