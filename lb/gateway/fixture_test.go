package gateway

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
	"sigs.k8s.io/yaml"

	"causeway/identity/pki"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

var testKinds = []Object{
	&envoyconfig.CiliumEnvoyConfig{}, &envoyconfig.CiliumClusterwideEnvoyConfig{},
	&gatewayv1.GatewayClass{}, &gatewayv1.Gateway{}, &gatewayv1.ListenerSet{}, &gatewayv1.HTTPRoute{}, &gatewayv1.GRPCRoute{},
	&gatewayv1.TLSRoute{}, &gatewayv1.TCPRoute{}, &gatewayv1.UDPRoute{}, &gatewayv1.BackendTLSPolicy{}, &gatewayv1.ReferenceGrant{},
	&corev1.Service{}, &corev1.Secret{}, &corev1.ConfigMap{}, &corev1.Namespace{}, &corev1.Node{}, &mcsv1beta1.ServiceImport{},
	&routepolicy.RoutePolicy{},
}

// named parses "KIND [NAMESPACE/]NAME". The default namespace is app.
func named(text string) routing.ID {
	kind, name, _ := strings.Cut(text, " ")
	namespace, rest, qualified := strings.Cut(name, "/")
	switch {
	case qualified:
		return routing.ID{Kind: kind, Namespace: namespace, Name: rest}
	case kind == "GatewayClass" || kind == "Namespace" || kind == "Node":
		return routing.ID{Kind: kind, Name: name}
	}
	return routing.ID{Kind: kind, Namespace: "app", Name: name}
}

func emptyObject(kind string) Object {
	i := slices.IndexFunc(testKinds, func(o Object) bool { return idOf(o).Kind == kind })
	return testKinds[i].DeepCopyObject().(Object)
}

// manifest parses "KIND [NAMESPACE/]NAME: FIELDS", with the fields in YAML's
// flow style. No defaults are applied.
func manifest(t testing.TB, text string) Object {
	t.Helper()
	head, fields, _ := strings.Cut(text, ":")
	id := named(head)
	o := emptyObject(id.Kind)
	if err := yaml.UnmarshalStrict([]byte("{"+fields+"}"), o); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	o.SetNamespace(id.Namespace)
	o.SetName(id.Name)
	return o
}

// cluster does for a translator what the controller and an API server do.
type cluster struct {
	t          testing.TB
	translator *Translator
	now        time.Time
	objects    map[routing.ID]Object
	rows       map[routing.Key]routing.Change
	// changed has the row changes of the latest apply or remove.
	changed []routing.Change
	events  []Event
}

const (
	ourClass   = "GatewayClass causeway: spec: {controllerName: causeway.io/gateway-controller}"
	webService = `Service web: spec: {ports: [{name: http, port: 80}, {port: 81}, {name: h2, port: 82, appProtocol: kubernetes.io/h2c},
		{name: https, port: 443, appProtocol: https}, {name: dns, port: 53, protocol: UDP}]}`
	httpListener = "{name: http, port: 80, protocol: HTTP}"
)

func gatewayWith(listeners string, fields ...string) string {
	return "Gateway gw: spec: {gatewayClassName: causeway, listeners: [" + listeners + "], " + strings.Join(fields, ", ") + "}"
}

func newCluster(t testing.TB, cfg Config, manifests ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, translator: New(cfg), now: time.Unix(1_800_000_000, 0), objects: map[routing.ID]Object{}, rows: map[routing.Key]routing.Change{}}
	c.apply(ourClass, webService)
	c.apply(manifests...)
	return c
}

// apply creates or updates objects one second apart, keeping their statuses.
func (c *cluster) apply(manifests ...string) {
	c.t.Helper()
	for _, text := range manifests {
		c.update(manifest(c.t, text))
	}
	c.settle()
}

func (c *cluster) update(o Object) {
	c.now = c.now.Add(time.Second)
	o.SetCreationTimestamp(metav1.NewTime(c.now))
	o.SetUID(types.UID(idOf(o).String()))
	o.SetGeneration(1)
	if old := c.objects[idOf(o)]; old != nil {
		o.SetCreationTimestamp(old.GetCreationTimestamp())
		o.SetGeneration(old.GetGeneration() + 1)
		if status := statusOf(o); status.IsValid() && status.IsZero() {
			status.Set(statusOf(old))
		}
	}
	c.store(o)
}

func statusOf(o Object) reflect.Value { return reflect.ValueOf(o).Elem().FieldByName("Status") }

// store passes the object through JSON, as an API server does.
func (c *cluster) store(o Object) {
	stored := emptyObject(idOf(o).Kind)
	if err := json.Unmarshal([]byte(encoded(o)), stored); err != nil {
		c.t.Fatal(err)
	}
	c.objects[idOf(o)] = stored
	c.translator.Put(stored)
}

func (c *cluster) remove(names ...string) {
	c.t.Helper()
	for _, name := range names {
		delete(c.objects, named(name))
		c.translator.Delete(named(name))
	}
	c.settle()
}

// settle carries out changes until there are none.
func (c *cluster) settle() {
	c.t.Helper()
	c.changed = nil
	for range 8 {
		changes := c.translator.Flush(c.now)
		if reflect.DeepEqual(changes, Changes{}) {
			return
		}
		for _, row := range changes.Rows {
			c.write(row)
		}
		for _, o := range changes.Statuses {
			c.store(o)
		}
		for _, id := range changes.ServicesGone {
			delete(c.objects, id)
			c.translator.Delete(id)
		}
		for _, s := range changes.Services {
			c.applyService(s.DeepCopy())
		}
		c.events = append(c.events, changes.Events...)
	}
	c.t.Fatalf("the changes do not end: %s", encoded(c.translator.Flush(c.now)))
}

// write also checks that certificates exist for as long as rows refer to them.
func (c *cluster) write(row routing.Change) {
	c.t.Helper()
	c.changed = append(c.changed, row)
	c.rows[row.Key()] = row
	if row.Gone != nil {
		delete(c.rows, row.Key())
	}
	for _, other := range c.rows {
		if other.Listeners == nil || (row.Listeners != other.Listeners && (row.Gone == nil || row.Gone.Table != routing.Certificates)) {
			continue
		}
		for _, l := range other.Listeners.Listeners {
			for _, id := range l.Certificates {
				if c.rows[routing.Key{Table: routing.Certificates, ID: id}].Certificate == nil {
					c.t.Fatalf("after the change of %s, listener %s lacks %s", row.Key(), l.Name, id)
				}
			}
		}
	}
}

func (c *cluster) applyService(s *corev1.Service) {
	s.Spec.ClusterIPs = []string{"10.96.0.9"}
	for i, p := range s.Spec.Ports {
		if s.Spec.Type != corev1.ServiceTypeClusterIP {
			s.Spec.Ports[i].NodePort = 30000 + p.Port%1000
		}
	}
	if old, exists := c.objects[idOf(s)].(*corev1.Service); exists {
		s.Status = old.Status
	}
	c.store(s)
}

// service returns a Gateway's generated Service, or nil.
func (c *cluster) service(gateway string) *corev1.Service {
	s, _ := c.objects[named("Service causeway-gateway-"+gateway)].(*corev1.Service)
	return s
}

// assign acts as a load balancer. ingress is the Service's status in YAML.
func (c *cluster) assign(gateway, ingress string) {
	c.t.Helper()
	s := c.service(gateway).DeepCopy()
	s.Status.LoadBalancer.Ingress = nil
	if err := yaml.UnmarshalStrict([]byte(ingress), &s.Status.LoadBalancer.Ingress); err != nil {
		c.t.Fatal(err)
	}
	c.store(s)
	c.settle()
}

func (c *cluster) row(table routing.Table, name string) routing.Change {
	return c.rows[routing.Key{Table: table, ID: named(name)}]
}

func (c *cluster) gateway(name string) *gatewayv1.Gateway {
	return c.objects[named("Gateway "+name)].(*gatewayv1.Gateway)
}

// served returns the names of the listeners in an object's row.
func (c *cluster) served(name string) string {
	var names []string
	for _, l := range valueOr(c.row(routing.ListenerLists, name).Listeners, routing.Listeners{}).Listeners {
		names = append(names, l.Name)
	}
	return strings.Join(names, " ")
}

// conditions returns an object's conditions by listener, parent or ancestor, and
// its own under "".
func (c *cluster) conditions(name string) map[string][]metav1.Condition {
	var status struct {
		Conditions                    []metav1.Condition
		Listeners, Parents, Ancestors []struct {
			Name                   string
			ParentRef, AncestorRef struct{ Name string }
			Conditions             []metav1.Condition
		}
	}
	if err := json.Unmarshal([]byte(encoded(statusOf(c.objects[named(name)]).Interface())), &status); err != nil {
		c.t.Fatal(err)
	}
	all := map[string][]metav1.Condition{"": status.Conditions}
	for _, s := range slices.Concat(status.Listeners, status.Parents, status.Ancestors) {
		all[s.Name+s.ParentRef.Name+s.AncestorRef.Name] = s.Conditions
	}
	return all
}

// expect checks conditions, each written "[PART:]TYPE=STATUS/REASON", or
// "[PART:]TYPE=" if it must be absent.
func (c *cluster) expect(name, wants string) {
	c.t.Helper()
	all := c.conditions(name)
	for want := range strings.FieldsSeq(wants) {
		where, value, _ := strings.Cut(want, "=")
		part, kind, found := strings.Cut(where, ":")
		if !found {
			part = ""
			kind = where
		}
		got := ""
		for _, condition := range all[part] {
			if condition.Type == kind {
				got = string(condition.Status) + "/" + condition.Reason
			}
			if generation := c.objects[named(name)].GetGeneration(); condition.Type == kind && condition.ObservedGeneration != generation {
				c.t.Errorf("%s: %s is of generation %d, want %d", name, where, condition.ObservedGeneration, generation)
			}
		}
		if got != value {
			c.t.Errorf("%s: %s=%s, want %s; parts %q have\n%s", name, where, got, value, slices.Sorted(maps.Keys(all)), encoded(all[part]))
		}
	}
}

func encoded(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(text)
}

// expectYAML compares a value's JSON form with YAML.
func expectYAML(t testing.TB, got any, want string) {
	t.Helper()
	var a, b any
	if err := yaml.Unmarshal([]byte(want), &b); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(encoded(got)), &a); err != nil || !reflect.DeepEqual(a, b) {
		t.Errorf("got  %s\nwant %s", encoded(a), encoded(b))
	}
}

// selfSigned returns a new certificate and its key in PEM.
func selfSigned(t testing.TB, names ...string) (certificate, key string) {
	pair, err := pki.SelfSigned(&x509.Certificate{DNSNames: names})
	if err != nil {
		t.Fatal(err)
	}
	return string(pair.Cert), string(pair.Key)
}

func tlsSecret(t testing.TB, name string, dnsNames ...string) string {
	certificate, key := selfSigned(t, dnsNames...)
	return fmt.Sprintf("Secret %s: stringData: {tls.crt: %q, tls.key: %q}", name, certificate, key)
}

func caConfigMap(t testing.TB, name string) string {
	certificate, _ := selfSigned(t)
	return fmt.Sprintf("ConfigMap %s: data: {ca.crt: %q}", name, certificate)
}
