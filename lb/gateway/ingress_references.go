package gateway

import (
	"cmp"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/identity/pki"
	"causeway/lb"
	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

func (r ingressResolver) Permit(from, to routing.ID) error {
	if r.run.refs().permit(from, reference{ID: to}) != nil {
		return fmt.Errorf("%s is in another namespace. Copy it to %s, or add a ReferenceGrant there from the group %s "+
			"and the kind Ingress", to, from.Namespace, networkingv1.GroupName)
	}
	return nil
}

func (r ingressResolver) Users(secret routing.ID, key string) (routing.ID, error) {
	return r.run.refs().passwords(secret.Namespace, secret.Name, key)
}

// serviceExists is for names that may be those of other servers, and so are not
// [Translator.Missing].
var serviceExists = newView(func(*corev1.Service) struct{} { return struct{}{} })

// backendAnnotations leaves out what changes often, so that it wakes no Ingress.
var backendAnnotations = newView(func(s *corev1.Service) map[string]string { return ingress.OfBackend(s.Annotations) })

func (r ingressResolver) Annotations(service lb.Name) map[string]string {
	all, _ := backendAnnotations.get(r.run, service.Namespace, service.Name)
	return all
}

var secretHasKey = newView(func(s *corev1.Secret) bool { return len(secretValue(s, corev1.TLSPrivateKeyKey)) > 0 })

func (r ingressResolver) LacksKey(secret routing.ID) bool {
	has, exists := secretHasKey.get(r.run, secret.Namespace, secret.Name)
	return exists && !has
}

var secretCRLs = newView(func(s *corev1.Secret) caBundle {
	text := secretValue(s, routepolicy.KeyCRL)
	lists, err := pki.NormalizeCRLs(text)
	if err != nil {
		return caBundle{invalid: "has a malformed revocation list in ca.crl"}
	}
	if lists == nil && len(text) > 0 {
		return caBundle{invalid: "has no PEM revocation list in ca.crl"}
	}
	return caBundle{pem: string(lists)}
})

func (r ingressResolver) CRL(secret routing.ID) (string, error) {
	lists, _ := secretCRLs.get(r.run, secret.Namespace, secret.Name)
	if lists.invalid != "" {
		return "", fmt.Errorf("%s %s", secret, lists.invalid)
	}
	return lists.pem, nil
}

var configMapHeaders = newView(func(c *corev1.ConfigMap) map[string]string {
	if !routing.LooksLikeHeaders(c.Data) {
		return nil
	}
	return c.Data
})

func (r ingressResolver) Headers(id routing.ID) (map[string]string, error) {
	switch headers, exists := configMapHeaders.get(r.run, id.Namespace, id.Name); {
	case !exists:
		return nil, fmt.Errorf("%s does not exist", id)
	case len(headers) == 0:
		// The controller's cache drops the entries of other ConfigMaps, so an empty one
		// cannot be told from those.
		return nil, fmt.Errorf("%s must have at least one header, with values of one line and %d bytes in all",
			id, routing.MaxHeaderMap)
	default:
		return headers, nil
	}
}

// defaultCertificate returns the class's Secret for hosts without one, or the zero
// ID. Only cluster administrators can edit a class, so it needs no ReferenceGrant.
func (class ingressClass) defaultCertificate(r *run) (routing.ID, error) {
	name, ok := class.annotations[ingress.DefaultCertificate]
	if !ok {
		return routing.ID{}, nil
	}
	id, err := ingress.ParseReference(routing.KindSecret, cmp.Or(r.cfg.Namespace, corev1.NamespaceDefault), name)
	if err == nil {
		_, _, err = r.refs().keyPair(id.Namespace, id.Name)
	}
	if err != nil {
		return routing.ID{}, err
	}
	return id, nil
}

// httpsListener returns the HTTPS listener of a class's load balancers.
func (class ingressClass) httpsListener(r *run) routing.Listener {
	l := ingressHTTPS
	if id, _ := class.defaultCertificate(r); id != (routing.ID{}) {
		l.Certificates = []routing.ID{id}
	}
	return l
}

func checkDefaultCertificate(r *run, id routing.ID) {
	class, _ := ingressClasses.get(r, "", id.Name)
	if _, err := class.defaultCertificate(r); err != nil && class.controller == IngressControllerName {
		r.warn(get[*networkingv1.IngressClass](r, "", id.Name), ingress.ReasonCertificate,
			"annotation %s cannot be used: %v. Hosts without a certificate fail the handshake until that is fixed",
			ingress.DefaultCertificate, err)
	}
}
