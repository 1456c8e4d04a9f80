package watch

import (
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"causeway/internal/l4"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

func addresses(texts ...string) (list []netip.Addr) {
	for _, text := range texts {
		list = append(list, netip.MustParseAddr(text))
	}
	return list
}

// serviceCases covers every Service field that Causeway reads, or might be
// expected to.
var serviceCases = []struct {
	name    string
	labels  map[string]string
	spec    corev1.ServiceSpec
	ingress []corev1.LoadBalancerIngress
	// want modifies the default row: TCP port 80, with the cluster IPs that the
	// API server assigned.
	want func(row *lb.Service, made *corev1.Service)
	none bool // no row
	// event is the message of the Service's Event, if any.
	event string
}{
	{name: "cluster-ip", spec: corev1.ServiceSpec{}},
	{name: "given-cluster-ip", spec: corev1.ServiceSpec{ClusterIP: "10.96.9.9"},
		want: func(row *lb.Service, _ *corev1.Service) { row.ClusterIPs = addresses("10.96.9.9") }},
	{name: "dual-stack", spec: corev1.ServiceSpec{IPFamilyPolicy: ptr.To(corev1.IPFamilyPolicyRequireDualStack)},
		want: func(row *lb.Service, made *corev1.Service) {
			row.ClusterIPs = addresses(made.Spec.ClusterIPs[0], made.Spec.ClusterIPs[1])
		}},
	{name: "ipv6-first", spec: corev1.ServiceSpec{IPFamilies: []corev1.IPFamily{corev1.IPv6Protocol}},
		want: func(row *lb.Service, made *corev1.Service) {
			row.ClusterIPs = addresses(made.Spec.ClusterIPs...)
			if !row.ClusterIPs[0].Is6() {
				panic("not IPv6")
			}
		}},
	{name: "headless", spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone},
		want: func(row *lb.Service, _ *corev1.Service) {
			row.Headless = true
			row.ClusterIPs = nil
		}},
	{name: "headless-without-ports", spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: []corev1.ServicePort{}},
		want: func(row *lb.Service, _ *corev1.Service) {
			row.Headless = true
			row.ClusterIPs = nil
			row.Ports = nil
		}},
	{name: "without-selector", spec: corev1.ServiceSpec{Selector: map[string]string{}}},
	{name: "external-name", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: "example.org"}, none: true},
	{name: "other-proxy", labels: map[string]string{servicerow.LabelServiceProxyName: "mine"}, none: true},
	{name: "other-proxy-without-name", labels: map[string]string{servicerow.LabelServiceProxyName: ""}, none: true},
	{name: "headless-by-label", labels: map[string]string{servicerow.LabelHeadless: ""}},
	{name: "node-port", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort},
		want: func(row *lb.Service, made *corev1.Service) {
			row.Ports[0].NodePort = uint16(made.Spec.Ports[0].NodePort)
		}},
	// The API server allocates the first ports of the range only on request.
	{name: "given-node-port", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, Ports: []corev1.ServicePort{{Port: 80, NodePort: 30034}}},
		want: func(row *lb.Service, _ *corev1.Service) { row.Ports[0].NodePort = 30034 }},
	{name: "load-balancer", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ExternalIPs: []string{"198.51.100.7", "2001:db8::7"}},
		ingress: []corev1.LoadBalancerIngress{
			{IP: "203.0.113.1"}, {IP: "203.0.113.2", IPMode: ptr.To(corev1.LoadBalancerIPModeVIP)}, {IP: "203.0.113.3", IPMode: ptr.To(corev1.LoadBalancerIPModeProxy)},
			{Hostname: "lb.example.org"}, {IP: "198.51.100.7"},
		},
		want: func(row *lb.Service, made *corev1.Service) {
			row.Ports[0].NodePort = uint16(made.Spec.Ports[0].NodePort)
			row.ExternalIPs = addresses("198.51.100.7", "2001:db8::7", "203.0.113.1", "203.0.113.2")
		}},
	{name: "load-balancer-without-node-ports", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, AllocateLoadBalancerNodePorts: new(false)}},
	{name: "load-balancer-source-ranges", spec: corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, AllocateLoadBalancerNodePorts: new(false), LoadBalancerSourceRanges: []string{"192.0.2.7/24", " 2001:db8::/32 "}, ExternalIPs: []string{"198.51.100.8"},
	}, ingress: []corev1.LoadBalancerIngress{{IP: "203.0.113.9"}},
		want: func(row *lb.Service, _ *corev1.Service) {
			row.ExternalIPs, row.RestrictedIPs = addresses("198.51.100.8", "203.0.113.9"), addresses("203.0.113.9")
			row.SourceRanges = []netip.Prefix{
				netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32"),
			}
		}},
	{name: "load-balancer-source-range-refused", spec: corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, AllocateLoadBalancerNodePorts: new(false), LoadBalancerSourceRanges: []string{"192.0.002.0/24"},
	}, ingress: []corev1.LoadBalancerIngress{{IP: "203.0.113.10"}},
		want: func(row *lb.Service, _ *corev1.Service) {
			row.ExternalIPs, row.RestrictedIPs = addresses("203.0.113.10"), addresses("203.0.113.10")
			row.SourceRanges = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/32")}
		},
		event: `Unsupported: loadBalancerSourceRanges "192.0.002.0/24" allows no clients`},
	{name: "external-ips", spec: corev1.ServiceSpec{ExternalIPs: []string{"198.51.100.9"}},
		want: func(row *lb.Service, _ *corev1.Service) { row.ExternalIPs = addresses("198.51.100.9") }},
	{name: "reserved-external-ip", spec: corev1.ServiceSpec{ExternalIPs: []string{"240.0.0.1"}},
		event: `Unsupported: externalIPs "240.0.0.1" is not served`},
	{name: "external-traffic-policy", spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal},
		want: func(row *lb.Service, made *corev1.Service) {
			row.Ports[0].NodePort = uint16(made.Spec.Ports[0].NodePort)
			row.ExternalLocal = true
		}},
	{name: "health-check-node-port", spec: corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal,
	}, want: func(row *lb.Service, made *corev1.Service) {
		row.Ports[0].NodePort = uint16(made.Spec.Ports[0].NodePort)
		row.ExternalLocal = true
		row.HealthCheckNodePort = uint16(made.Spec.HealthCheckNodePort)
	}},
	{name: "internal-traffic-policy", spec: corev1.ServiceSpec{InternalTrafficPolicy: ptr.To(corev1.ServiceInternalTrafficPolicyLocal)},
		want: func(row *lb.Service, _ *corev1.Service) { row.InternalLocal = true }},
	{name: "session-affinity", spec: corev1.ServiceSpec{SessionAffinity: corev1.ServiceAffinityClientIP},
		want: func(row *lb.Service, _ *corev1.Service) { row.SessionAffinity = 10800 }},
	{name: "session-affinity-timeout", spec: corev1.ServiceSpec{
		SessionAffinity:       corev1.ServiceAffinityClientIP,
		SessionAffinityConfig: &corev1.SessionAffinityConfig{ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: ptr.To[int32](30)}},
	}, want: func(row *lb.Service, _ *corev1.Service) { row.SessionAffinity = 30 }},
	{name: "publish-not-ready", spec: corev1.ServiceSpec{PublishNotReadyAddresses: true}},
	{name: "several-ports", spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{
		{Name: "http", Port: 80, TargetPort: intstr.FromString("web"), AppProtocol: new("kubernetes.io/h2c")},
		{Name: "admin", Port: 81, TargetPort: intstr.FromInt32(8081)},
		{Name: "dns", Port: 53, Protocol: corev1.ProtocolUDP},
	}}, want: func(row *lb.Service, _ *corev1.Service) {
		row.Ports = []lb.ServicePort{
			{Name: "http", Protocol: l4.TCP, Port: 80, AppProtocol: "kubernetes.io/h2c"},
			{Name: "admin", Protocol: l4.TCP, Port: 81, TargetPort: 8081},
			{Name: "dns", Protocol: l4.UDP, Port: 53, TargetPort: 53},
		}
	}},
	{name: "sctp", spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}, {Name: "sig", Port: 3868, Protocol: corev1.ProtocolSCTP}}},
		want:  func(row *lb.Service, _ *corev1.Service) { row.Ports[0].Name = "http" },
		event: "Unsupported: port 3868/SCTP has no effect"},
	//lint:ignore SA1019 Services still have this value.
	{name: "traffic-distribution", spec: corev1.ServiceSpec{TrafficDistribution: ptr.To(corev1.ServiceTrafficDistributionPreferClose)},
		want: func(row *lb.Service, _ *corev1.Service) { row.TrafficDistribution = "PreferClose" }},
	{name: "more-ports-than-others-take", spec: corev1.ServiceSpec{Ports: manyPorts(70)}, // allowed unless it is global
		want: func(row *lb.Service, made *corev1.Service) {
			row.Ports = nil
			for _, p := range made.Spec.Ports {
				row.Ports = append(row.Ports, lb.ServicePort{
					Name: p.Name, Protocol: l4.TCP, Port: uint16(p.Port), TargetPort: uint16(p.Port),
				})
			}
		}},
}

func manyPorts(n int) (ports []corev1.ServicePort) {
	for i := range n {
		ports = append(ports, corev1.ServicePort{Name: fmt.Sprintf("p%d", i), Port: int32(1000 + i)})
	}
	return ports
}

// TestEveryFieldIsDocumented checks that docs/use/services.md describes the
// effect of each Service field.
func TestEveryFieldIsDocumented(t *testing.T) {
	doc, err := os.ReadFile("../../docs/use/services.md")
	if err != nil {
		t.Fatal(err)
	}
	for prefix, of := range map[string]reflect.Type{
		"": reflect.TypeFor[corev1.ServiceSpec](), "ports.": reflect.TypeFor[corev1.ServicePort](),
		"conditions.": reflect.TypeFor[discoveryv1.EndpointConditions](),
	} {
		for field := range of.Fields() {
			field, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if says := regexp.MustCompile("`" + regexp.QuoteMeta(prefix+field) + "[`:]"); !says.Match(doc) {
				t.Errorf("docs/use/services.md has no line on %s%s", prefix, field)
			}
		}
	}
}

func TestIgnoredExternalIPs(t *testing.T) {
	for ignore, want := range map[bool][]netip.Addr{
		false: addresses("198.51.100.9", "203.0.113.7"), true: addresses("203.0.113.7"),
	} {
		s, tables := benchSource(t)
		s.cfg.IgnoreExternalIPs = ignore

		service := annotatedService(nil)
		service.Spec.Type = corev1.ServiceTypeLoadBalancer
		service.Spec.ExternalIPs = []string{"198.51.100.9"}
		service.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "203.0.113.7"}}
		if err := s.serviceStore().Add(service); err != nil {
			t.Fatal(err)
		}

		row, _, _ := tables.Services.Get(tables.DB.ReadTxn(), tables.Services.ByKey("east/web/shop"))
		if !slices.Equal(row.Object.ExternalIPs, want) {
			t.Errorf("ignored: %t: served at %v, want %v", ignore, row.Object.ExternalIPs, want)
		}
	}
}

func testServices(t *testing.T, h *harness) {
	namespace := h.namespace("services")
	services := h.api.Client.CoreV1().Services(namespace)
	for _, tc := range serviceCases {
		t.Run(tc.name, func(t *testing.T) {
			name := lb.Name{Namespace: namespace, Name: tc.name}
			if tc.spec.Ports == nil {
				tc.spec.Ports = []corev1.ServicePort{{Port: 80}}
			}
			if tc.spec.Selector == nil {
				tc.spec.Selector = map[string]string{"app": tc.name}
			}
			made, err := services.Create(t.Context(), &corev1.Service{
				Name: tc.name, Labels: tc.labels, Annotations: map[string]string{"example.org/other": "is not ours"}, Spec: tc.spec}, metav1.CreateOptions{})
			if err != nil {
				t.Fatal(err)
			}
			if len(tc.ingress) > 0 {
				made.Status.LoadBalancer.Ingress = tc.ingress
				if made, err = services.UpdateStatus(t.Context(), made, metav1.UpdateOptions{}); err != nil {
					t.Fatal(err)
				}
			}
			want := lb.Service{
				Cluster: "east", ClusterID: 1, Name: name, Affinity: lb.AffinityNone,
				Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80, TargetPort: 80}},
			}
			if made.Spec.ClusterIP != corev1.ClusterIPNone && made.Spec.ClusterIP != "" {
				want.ClusterIPs = addresses(made.Spec.ClusterIP)
			}
			if tc.want != nil {
				tc.want(&want, made)
			}
			if tc.none {
				waitSeen(h, namespace)
				if got := h.service(h.tables.DB.ReadTxn(), name); got != nil {
					t.Fatalf("it has the row %+v", got)
				}
				return
			}
			h.wait(func(read statedb.ReadTxn) string {
				if got := h.service(read, name); got == nil || !reflect.DeepEqual(*got, want) {
					return fmt.Sprintf("got  %+v\nwant %+v", got, want)
				}
				return ""
			})
			if tc.event != "" {
				h.waitEvent(t, "Service", made, tc.event)
			}
			if got := h.rejection(name); got != "" {
				t.Errorf("refused: %s", got)
			}
			if err := services.Delete(t.Context(), tc.name, metav1.DeleteOptions{}); err != nil {
				t.Fatal(err)
			}
			h.waitGone(name)
		})
	}
}

// waitSeen waits until the source has seen all earlier changes to Services.
func waitSeen(h *harness, namespace string) {
	h.t.Helper()
	services := h.api.Client.CoreV1().Services(namespace)
	if _, err := services.Create(h.t.Context(), plainService("seen"), metav1.CreateOptions{}); err != nil {
		h.t.Fatal(err)
	}
	name := lb.Name{Namespace: namespace, Name: "seen"}
	h.wait(func(read statedb.ReadTxn) string {
		if h.service(read, name) == nil {
			return "the service " + name.String() + " does not come"
		}
		return ""
	})
	if err := services.Delete(h.t.Context(), "seen", metav1.DeleteOptions{}); err != nil {
		h.t.Fatal(err)
	}
	h.waitGone(name)
}

func (h *harness) waitGone(name lb.Name) {
	h.t.Helper()
	h.wait(func(read statedb.ReadTxn) string {
		if h.service(read, name) != nil {
			return "service " + name.String() + " is still there"
		}
		return ""
	})
}

func plainService(name string) *corev1.Service {
	return &corev1.Service{
		Name: name, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
	}
}

// waitEvent waits until an object has an Event, which must match "REASON:
// message…".
func (h *harness) waitEvent(t *testing.T, kind string, of metav1.Object, want string) {
	t.Helper()
	events := h.api.Client.CoreV1().Events(of.GetNamespace())
	options := metav1.ListOptions{
		FieldSelector: "involvedObject.kind=" + kind + ",involvedObject.uid=" + string(of.GetUID()),
	}
	watch, err := events.Watch(t.Context(), options) // starts with the existing Events
	if err != nil {
		t.Fatal(err)
	}
	defer watch.Stop()
	var others []string
	for deadline := time.After(waitTimeout); ; {
		select {
		case ev := <-watch.ResultChan():
			e, ok := ev.Object.(*corev1.Event)
			if !ok {
				t.Fatalf("got %+v, want %s", ev.Object, want)
			}
			if !strings.HasPrefix(e.Reason+": "+e.Message, want) {
				others = append(others, e.Reason+": "+e.Message)
				continue
			}
			if e.Type != corev1.EventTypeWarning || e.InvolvedObject.Name != of.GetName() ||
				e.ReportingController == "" {
				t.Errorf("the Event is %+v", e)
			}
			return
		case <-deadline:
			t.Fatalf("no Event %q, only %q", want, others)
		}
	}
}

// testAnnotations follows one Service through changes of its annotations.
func testAnnotations(t *testing.T, h *harness) {
	namespace := h.namespace("annotations")
	services := h.api.Client.CoreV1().Services(namespace)
	name := lb.Name{Namespace: namespace, Name: "shop"}
	object := plainService("shop")
	const global, shared, affinity = lb.AnnotationGlobal, lb.AnnotationShared, lb.AnnotationAffinity
	for i, tc := range []struct {
		what           string
		annotations    map[string]string
		ports          []corev1.ServicePort
		again          bool // delete it first
		global, shared bool
		affinity       lb.Affinity
		refused        string
		event          string
	}{
		{what: "a new one that is refused is not global", annotations: map[string]string{global: "yes"},
			refused: `annotation service.cilium.io/global has the value "yes"`, event: "InvalidAnnotation: annotation service.cilium.io/global has the value"},
		{what: "corrected", annotations: map[string]string{global: "true"}, global: true, shared: true},
		{what: "all that can be said", annotations: map[string]string{global: "true", shared: "false", affinity: "local"}, global: true, affinity: lb.AffinityLocal},
		{what: "an invalid one is left out", annotations: map[string]string{global: "true", affinity: "locl"}, global: true, shared: true,
			refused: `affinity has the value "locl"`},
		{what: "but does not keep another from applying", annotations: map[string]string{global: "true", shared: "false", affinity: "locl"},
			ports: []corev1.ServicePort{{Port: 81}}, global: true, refused: `affinity has the value "locl"`},
		{what: "a new Service gets the same", annotations: map[string]string{global: "true", shared: "false", affinity: "locl"}, again: true,
			global: true, refused: `affinity has the value "locl"`},
		{what: "what other clusters could not take stays at home", annotations: map[string]string{global: "true"}, ports: manyPorts(70), refused: "70 ports"},
		{what: "no annotations", ports: []corev1.ServicePort{{Port: 80}}},
	} {
		t.Run(tc.what, func(t *testing.T) {
			if tc.again {
				if err := services.Delete(t.Context(), "shop", metav1.DeleteOptions{}); err != nil {
					t.Fatal(err)
				}
				h.waitGone(name)
				object = plainService("shop")
			}
			object.Annotations = tc.annotations
			if tc.ports != nil {
				object.Spec.Ports = tc.ports
			}
			var err error
			if i == 0 || tc.again {
				object, err = services.Create(t.Context(), object, metav1.CreateOptions{})
			} else {
				object, err = services.Update(t.Context(), object, metav1.UpdateOptions{})
			}
			if err != nil {
				t.Fatal(err)
			}
			if tc.affinity == "" {
				tc.affinity = lb.AffinityNone
			}
			h.wait(func(read statedb.ReadTxn) string {
				got := h.service(read, name)
				switch refused := h.rejection(name); {
				case got == nil:
					return "it has no row"
				case got.Global != tc.global || got.Shared != tc.shared || got.Affinity != tc.affinity:
					return fmt.Sprintf("got %+v", got)
				case int(got.Ports[0].Port) != int(object.Spec.Ports[0].Port):
					return fmt.Sprintf("its ports are %v", got.Ports)
				case (refused == "") != (tc.refused == "") || !strings.Contains(refused, tc.refused):
					return "refused: " + refused
				}
				return ""
			})
			if tc.event != "" {
				h.waitEvent(t, "Service", object, tc.event)
			}
		})
	}
	if err := services.Delete(t.Context(), "shop", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	h.waitGone(name)
}
