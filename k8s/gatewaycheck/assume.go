package gatewaycheck

import (
	"crypto/x509"
	"encoding/json"
	"regexp"
	"slices"
	"strconv"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity/pki"
	"causeway/k8s/objects"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// assume stands in for an object that cannot be read, with one that suits its users.
func (c *check) assume(id routing.ID, users []routing.ID) {
	byIngress := slices.ContainsFunc(users, func(u routing.ID) bool { return u.Kind == routing.KindIngress })
	var o objects.Object
	switch id.Kind {
	case routing.KindService:
		o = &corev1.Service{Spec: corev1.ServiceSpec{Ports: c.mentionedPorts(id.Name, users)}}
	case kindServiceImport:
		if !slices.ContainsFunc(users, c.namesImport) {
			return
		}
		o = objects.NewObject("multicluster.x-k8s.io/v1beta1", kindServiceImport)
		text, _ := json.Marshal(corev1.Service{Spec: corev1.ServiceSpec{Ports: c.mentionedPorts(id.Name, users)}})
		_ = json.Unmarshal(text, o) // Both kinds have such ports.
	case routing.KindSecret:
		certificate, key := throwawayKeyPair()
		o = &corev1.Secret{StringData: map[string]string{
			corev1.TLSCertKey: certificate, corev1.TLSPrivateKeyKey: key, "ca.crt": certificate,
			"auth": "user:" + anyHash, "user": anyHash,
		}}
	default:
		// An Ingress reads headers from a ConfigMap, and so needs values of one line.
		data := map[string]string{"X-Assumed": "true"}
		if !byIngress {
			data = c.policyEntries(users)
		}
		o = &corev1.ConfigMap{Data: data}
	}
	o.SetNamespace(id.Namespace)
	o.SetName(id.Name)
	c.placeholders[id] = o
	for _, user := range users {
		c.assumed[user] = append(c.assumed[user], id)
	}
}

var pageKey = regexp.MustCompile(`[\w.-]+\.(html|body)\b`)

// policyEntries returns each entry that RoutePolicies could read from a ConfigMap.
func (c *check) policyEntries(users []routing.ID) map[string]string {
	certificate, _ := throwawayKeyPair()
	data := map[string]string{"ca.crt": certificate, routepolicy.KeyJWKS: anyJWKS, routepolicy.KeyPage: "page"}
	for _, user := range users {
		text, _ := json.Marshal(c.objects[user]) // It was decoded from JSON.
		for _, key := range pageKey.FindAll(text, -1) {
			data[string(key)] = "page"
		}
	}
	return data
}

// anyJWKS has the public key of RFC 8037's example.
const anyJWKS = `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}`

// anyHash has the form of a password hash. No password has it.
const anyHash = "{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="

// throwawayKeyPair returns a self-signed CA certificate and its key, in PEM.
var throwawayKeyPair = sync.OnceValues(func() (certificate, key string) {
	pair, _ := pki.SelfSigned(&x509.Certificate{IsCA: true, BasicConstraintsValid: true}) // This template is valid.
	return string(pair.Cert), string(pair.Key)
})

// mentionedPorts returns the ports that objects use of a Service: those beside its
// name in a reference, and those after its name in a URL or an Envoy cluster's name.
func (c *check) mentionedPorts(service string, users []routing.ID) (ports []corev1.ServicePort) {
	const before, after = `(https?:/)?[/:]`, `(?:\.[\w.-]+)?(?::([\w-]+))?(?:[/?$]|$)`
	finder := portFinder{service: service, inText: regexp.MustCompile(before + regexp.QuoteMeta(service) + after)}
	for _, user := range users {
		var tree any
		if text, err := json.Marshal(c.objects[user]); err == nil && json.Unmarshal(text, &tree) == nil {
			finder.walk(tree, false)
		}
	}
	slices.Sort(finder.found)
	for i, port := range slices.Compact(finder.found) {
		if number, err := strconv.ParseUint(port, 10, 16); err == nil {
			ports = append(ports, corev1.ServicePort{Port: int32(number)})
		} else {
			ports = append(ports, corev1.ServicePort{Name: port, Port: int32(60000 + i)})
		}
	}
	if ports == nil {
		return []corev1.ServicePort{{Port: 80}}
	}
	return ports
}

type portFinder struct {
	service string
	inText  *regexp.Regexp
	found   []string
}

// walk visits a JSON value. isPort is set if its scalars are ports of the Service.
func (f *portFinder) walk(value any, isPort bool) {
	switch v := value.(type) {
	case map[string]any:
		for key, field := range v {
			f.walk(field, isPort || (v["name"] == f.service && (key == "port" || key == "ports" || key == "number")))
		}
	case []any:
		for _, item := range v {
			f.walk(item, isPort)
		}
	case float64:
		if isPort {
			f.found = append(f.found, strconv.Itoa(int(v)))
		}
	case string:
		switch m := f.inText.FindStringSubmatch(v); {
		case isPort:
			f.found = append(f.found, v)
		case m != nil && m[2] != "":
			f.found = append(f.found, m[2])
		case m != nil && m[1] != "":
			f.found = append(f.found, map[string]string{"http:/": "80", "https:/": "443"}[m[1]])
		}
	}
}
