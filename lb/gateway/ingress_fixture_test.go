package gateway

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

const (
	ingressNginx  = "nginx.ingress.kubernetes.io/"
	ingressCilium = "ingress.cilium.io/"
)

var ingressShared = routing.ID{Kind: routing.KindIngressClass, Name: ClassName}

// ingressWorld is a translator, and the index that a proxy would build from its
// rows. Namespace "shop" has the Services a, b and c with port 80, named "web".
type ingressWorld struct {
	*testing.T
	translator *Translator
	index      *match.Index
	created    int64
	// last is the latest Flush.
	last Changes
}

func newIngressWorld(t *testing.T, cfg Config) *ingressWorld {
	cfg.Namespace = "causeway"
	w := &ingressWorld{T: t, translator: New(cfg), index: match.NewIndex()}
	w.put(ingressService("shop", "a"), ingressService("shop", "b"), ingressService("shop", "c"))
	return w
}

func ingressService(namespace, name string) *corev1.Service {
	return &corev1.Service{
		Namespace: namespace, Name: name,
		Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "web", Port: 80}}},
	}
}

func ingressSecret(t *testing.T, name string) *corev1.Secret {
	cert, key := selfSigned(t)
	return &corev1.Secret{Namespace: "shop", Name: name, Data: map[string][]byte{
		"tls.crt": []byte(cert), "tls.key": []byte(key),
	}}
}

func ingressBackend(service string) *networkingv1.IngressBackend {
	return &networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{Name: service, Port: networkingv1.ServiceBackendPort{Number: 80}}}
}

// ingressOf returns an Ingress of our class in "shop". Each line is one of:
//
//	HOST TYPE PATH SERVICE (with "-" for no host)
//	default SERVICE
//	tls SECRET [HOST...]
//	ANNOTATION: VALUE
func ingressOf(name string, lines ...string) *networkingv1.Ingress {
	ing := &networkingv1.Ingress{Namespace: "shop", Name: name, Annotations: map[string]string{}}
	ing.Spec.IngressClassName = new(ClassName)
	for _, line := range lines {
		f := strings.Fields(line)
		switch key, value, isAnnotation := strings.Cut(line, ": "); {
		case isAnnotation:
			ing.Annotations[key] = value
		case f[0] == "default":
			ing.Spec.DefaultBackend = ingressBackend(f[1])
		case f[0] == "tls":
			ing.Spec.TLS = append(ing.Spec.TLS, networkingv1.IngressTLS{SecretName: f[1], Hosts: f[2:]})
		default:
			rule := networkingv1.IngressRule{Host: strings.TrimPrefix(f[0], "-"),
				HTTP: &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{
					{PathType: new(networkingv1.PathType(f[1])), Path: f[2], Backend: *ingressBackend(f[3])},
				}}}
			ing.Spec.Rules = append(ing.Spec.Rules, rule)
		}
	}
	return ing
}

// put stores objects, each a second younger than the one before.
func (w *ingressWorld) put(objects ...Object) {
	for _, o := range objects {
		w.created++
		if o.GetCreationTimestamp().Time.IsZero() {
			o.SetCreationTimestamp(metav1.Unix(w.created, 0))
		}
		w.translator.Put(o)
	}
	w.last = w.translator.Flush(time.Unix(w.created, 0))
	for _, c := range w.last.Rows {
		w.index.Apply(c)
	}
}

func (w *ingressWorld) delete(o Object) {
	w.translator.Delete(idOf(o))
	w.put()
}

// find returns the rule that serves a URL, and how it was found.
func (w *ingressWorld) find(target string) (*routing.Rule, match.Explanation) {
	w.Helper()
	u, err := url.Parse(target)
	if err != nil {
		w.Fatal(err)
	}
	all, err := w.index.Explain("GET", u, nil)
	switch {
	case err != nil:
		w.Fatal(err)
	case len(all) == 0:
		return nil, match.Explanation{}
	case all[0].Entry == nil:
		return nil, all[0]
	}
	return all[0].Entry.Rule.Rule, all[0]
}

// expect checks pairs of a URL and its outcome: a Service's name, the status of
// the gateway's own response, or "0" if the connection fails.
func (w *ingressWorld) expect(pairs ...string) {
	w.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if got := w.outcome(pair[0]); got != pair[1] {
			w.Errorf("%s: got %s, want %s", pair[0], got, pair[1])
		}
	}
}

func (w *ingressWorld) outcome(target string) string {
	w.Helper()
	rule, how := w.find(target)
	switch {
	case rule == nil:
		return fmt.Sprint(how.Status)
	case rule.Closed != nil:
		return fmt.Sprint(rule.Closed.Status)
	case how.ToHTTPS:
		return "308"
	}
	for _, f := range rule.Filters {
		if r := f.Redirect; r != nil && (!r.IfPlain || strings.HasPrefix(target, "http:")) {
			return fmt.Sprint(r.Status)
		}
		if f.Respond != nil {
			return fmt.Sprint(f.Respond.Status)
		}
	}
	if rule.Backends[0].Invalid != "" {
		return "500"
	}
	return rule.Backends[0].Service.Name
}

// expectEvent checks that the latest Flush has an Event that contains text or,
// if text is empty, that it has none.
func (w *ingressWorld) expectEvent(text string) {
	w.Helper()
	var all []string
	for _, e := range w.last.Events {
		all = append(all, e.Reason+": "+e.Message)
	}
	if got := strings.Join(all, "\n"); !strings.Contains(got, text) || (text == "" && got != "") {
		w.Errorf("got the Events %q, want %q", all, text)
	}
}

// assign plays a load balancer for the one Service of the latest Flush.
func (w *ingressWorld) assign(address string) *corev1.Service {
	w.Helper()
	if len(w.last.Services) != 1 {
		w.Fatalf("got %d generated Services, want one", len(w.last.Services))
	}
	s := w.last.Services[0].DeepCopy()
	s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: address}}
	w.put(s)
	return s
}

// statuses returns the addresses that the latest Flush reports, by Ingress.
func (w *ingressWorld) statuses() string {
	var all []string
	for _, o := range w.last.Statuses {
		if ing, ok := o.(*networkingv1.Ingress); ok {
			text := ing.Name + "="
			for _, in := range ing.Status.LoadBalancer.Ingress {
				text += in.IP
			}
			all = append(all, text)
		}
	}
	return strings.Join(all, " ")
}
