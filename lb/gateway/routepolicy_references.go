package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/identity/pki"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

const (
	kindConfigMap = "ConfigMap"
	// reasonInvalidRef is ResolvedRefs' reason for a missing or unusable Secret or
	// ConfigMap.
	reasonInvalidRef = "InvalidRef"
)

// permitted returns the ID of a Secret or ConfigMap that the policy may read.
func (b *policyBuilder) permitted(kind string, ref routepolicy.Ref) (routing.ID, error) {
	id := routing.ID{Kind: kind, Namespace: cmp.Or(ref.Namespace, b.id.Namespace), Name: ref.Name}
	if id.Name == "" {
		return id, fmt.Errorf("the reference to a %s has no name", kind)
	}
	if p := b.run.refs().permit(b.id, reference{ID: id}); p != nil {
		return id, b.badRef(p)
	}
	return id, nil
}

// unusable records the error of a lookup, if there is one.
func (b *policyBuilder) unusable(err error) error {
	if err == nil {
		return nil
	}
	return b.badRef(problemf(reasonInvalidRef, "%v", err))
}

func (b *policyBuilder) caReference(ref routepolicy.CARef) reference {
	return reference{ref.Group, routing.ID{
		Kind: cmp.Or(ref.Kind, kindConfigMap), Namespace: cmp.Or(ref.Namespace, b.id.Namespace), Name: ref.Name,
	}}
}

// cas fails unless every reference is usable.
func (b *policyBuilder) cas(specs []routepolicy.CARef) (string, error) {
	var refs []reference
	for _, ref := range specs {
		refs = append(refs, b.caReference(ref))
	}
	bundle, p := b.run.refs().trust(b.id, refs, string(gatewayv1.RouteReasonInvalidKind))
	if p != nil {
		return "", b.badRef(p)
	}
	return bundle, nil
}

// crls returns the revocation lists beside the CAs, which must have passed cas.
func (b *policyBuilder) crls(refs []routepolicy.CARef) (string, error) {
	var lists []byte
	for _, ref := range refs {
		id := b.caReference(ref).ID
		text, _ := b.entry(id, routepolicy.KeyCRL)
		found, err := pki.NormalizeCRLs([]byte(text))
		if err != nil {
			return "", b.unusable(fmt.Errorf("%s has a malformed CRL in %s", id, routepolicy.KeyCRL))
		}
		if text != "" && found == nil {
			return "", b.unusable(fmt.Errorf("%s has no PEM CRL in %s", id, routepolicy.KeyCRL))
		}
		lists = append(lists, found...)
	}
	return string(lists), nil
}

// entry returns a value of a Secret or ConfigMap, and whether it exists.
func (b *policyBuilder) entry(id routing.ID, key string) (string, bool) {
	switch o := b.run.object(id).(type) {
	case *corev1.Secret:
		value := secretValue(o, key)
		return string(value), value != nil
	case *corev1.ConfigMap:
		text, isText := o.Data[key]
		binary, isBinary := o.BinaryData[key]
		return text + string(binary), isText || isBinary
	}
	return "", false
}

// page returns the body and content type of a response.
func (b *policyBuilder) page(spec routepolicy.Page) (body, contentType string, err error) {
	body = spec.Body
	contentType = spec.ContentType
	if from := spec.BodyFrom; from != nil {
		key := cmp.Or(from.Key, routepolicy.KeyPage)
		if body != "" || !routepolicy.IsPageKey(key) {
			return "", "", errors.New("bodyFrom needs a key that ends in .html or .body, and no body beside it")
		}
		id, err := b.permitted(kindConfigMap, from.Ref)
		if err != nil {
			return "", "", err
		}
		var exists bool
		body, exists = b.entry(id, key)
		if !exists {
			return "", "", b.unusable(fmt.Errorf("%s does not exist, or has no entry %.253s", id, key))
		}
		if strings.HasSuffix(key, ".html") {
			contentType = cmp.Or(contentType, "text/html; charset=utf-8")
		}
	}
	switch {
	case len(body) > routing.MaxPage:
		err = fmt.Errorf("the body has more than %d bytes", routing.MaxPage)
	case body != strings.ToValidUTF8(body, ""): // A row is JSON.
		err = errors.New("the body is not UTF-8")
	case !httpguts.ValidHeaderFieldValue(contentType):
		err = errors.New("contentType contains a control character")
	}
	return body, strings.TrimSpace(contentType), err
}

// service resolves the port of a server that the proxy asks. tls is what an https
// URL asks for. A BackendTLSPolicy replaces it, unless it names CAs.
func (b *policyBuilder) service(ref reference, number int32, tls *routing.BackendTLS) (routing.Backend, error) {
	fail := func(p *problem) (routing.Backend, error) { return routing.Backend{}, b.badRef(p) }
	if !ref.isService() {
		return fail(problemf(gatewayv1.RouteReasonInvalidKind,
			"backend %s is a %s, and must be a Service or ServiceImport", ref.Name, ref.groupKind()))
	}
	if p := b.run.refs().permit(b.id, ref); p != nil {
		return fail(p)
	}
	policies := tlsPolicies.all(b.run, ref.ID, "")
	for _, ancestor := range b.ancestors {
		if len(policies) > 0 {
			policyUses.publish(b.run, policyUse(ref.ID, ancestor), "", struct{}{})
		}
	}
	port, p := b.run.refs().servicePort(ref.ID, intstr.FromInt32(number), l4.TCP)
	if p != nil {
		return fail(p)
	}
	switch policy := policyForPort(policies, port.name); {
	case tls != nil && tls.CAs != "":
	case policy != nil && policy.rejected != nil:
		return fail(problemf("InvalidBackendTLSPolicy", "%s is not accepted, so %s is not used", policy.age.id, ref.ID))
	case policy != nil:
		tls = policy.tls
	case tls == nil && port.expectsTLS():
		return fail(problemf(gatewayv1.RouteReasonUnsupportedProtocol,
			"port %d of %s has appProtocol %s, which needs a BackendTLSPolicy", number, ref.ID, port.appProtocol))
	}
	http2 := lb.ParseAppProtocol(port.appProtocol) == lb.AppHTTP2
	return routing.Backend{ServicePort: port.ref, Weight: 1, HTTP2: http2, TLS: tls}, nil
}

// server resolves a URL to the Service that it names or else, for an https URL
// with CAs of its own, to how the server is verified.
func (b *policyBuilder) server(
	address string, caRefs []routepolicy.CARef,
) (*routing.Backend, *routing.BackendTLS, error) {
	u, err := url.Parse(address)
	if err != nil || !isVisible(address) || (u.Scheme != "http" && u.Scheme != "https") || u.User != nil {
		return nil, nil, errors.New("url must be an http or https URL without a user name")
	}
	port, err := strconv.ParseUint(cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme]), 10, 16)
	if err != nil || port == 0 {
		return nil, nil, errors.New("url has an invalid port")
	}
	var tls *routing.BackendTLS
	if u.Scheme == "https" {
		tls = &routing.BackendTLS{}
		if tls.CAs, err = b.cas(caRefs); err != nil {
			return nil, nil, err
		}
	} else if len(caRefs) > 0 {
		return nil, nil, errors.New("caCertificateRefs needs an https URL")
	}
	host := strings.ToLower(u.Hostname())
	switch ref, inCluster, err := b.serviceNamed(host); {
	case err != nil:
		return nil, nil, inField("url", err)
	case inCluster:
		if tls != nil {
			tls.Hostname = strings.TrimSuffix(host, ".")
		}
		backend, err := b.service(ref, int32(port), tls)
		return &backend, nil, err
	case len(caRefs) > 0:
		return nil, tls, nil
	}
	return nil, nil, nil
}

// serviceNamed returns the Service or ServiceImport that a host name stands for in
// cluster DNS. The result does not depend on whether that exists, so deleting a
// Service never sends its requests to a public name.
func (b *policyBuilder) serviceNamed(host string) (ref reference, inCluster bool, err error) {
	name, absolute := strings.CutSuffix(host, ".")
	labels := strings.Split(name, ".")
	last := labels[len(labels)-1]
	service := func(namespace string) reference {
		return reference{Kind: routing.KindService, Namespace: namespace, Name: labels[0]}
	}
	switch {
	// An address may be that of another namespace's Service. Resolvers also take
	// names such as 0x7f.1 for addresses.
	case checkHostname(name, false) != nil, len(labels) > 1 && last[0] >= '0' && last[0] <= '9', last == "localhost":
		return ref, false, errors.New("the host must be a DNS name: for an IP, use a Service with EndpointSlices")
	case len(labels) == 1:
		return service(b.id.Namespace), true, nil
	case len(labels) == 2:
		_, isNamespace := namespaceLabels.get(b.run, "", last)
		return service(last), !absolute && (isNamespace || last == b.id.Namespace), nil
	case labels[2] == "svc" && slices.Equal(labels[3:], []string{"clusterset", "local"}):
		ref = service(labels[1])
		ref.group = mcsv1beta1.GroupName
		ref.Kind = kindServiceImport
		return ref, true, nil
	case labels[2] == "svc":
		return service(labels[1]), true, nil
	case last == "svc", strings.HasSuffix(name, ".cluster.local"), strings.HasSuffix(name, ".clusterset.local"):
		return ref, false, errors.New("a host in the cluster must be a Service, as in NAME.NAMESPACE.svc")
	}
	return ref, false, nil
}
