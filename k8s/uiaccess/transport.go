package uiaccess

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/client-go/rest"
)

// Fallback configures the path from the CLI to the shared UI.
type Fallback struct {
	REST *rest.Config
	// Namespace and Service locate the UI's port, as the service proxy names it.
	Namespace, Service string
	// After is the error of the direct path that selects this one.
	After error
}

// Wrap returns a transport for the agents' API. It uses direct, unless that fails
// with f.After and the user may reach the UI through the API server.
func (f Fallback) Wrap() func(direct http.RoundTripper) http.RoundTripper {
	shared := &proxyPath{Fallback: f}
	return func(direct http.RoundTripper) http.RoundTripper { return &transport{direct, shared} }
}

type transport struct {
	direct http.RoundTripper
	proxy  *proxyPath
}

func (t *transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !t.proxy.inUse() {
		response, err := t.direct.RoundTrip(r)
		if !errors.Is(err, t.proxy.After) {
			return response, err
		}
		if allowed, openErr := t.proxy.open(r.Context()); !allowed {
			return nil, cmp.Or(openErr, err)
		}
	}
	return t.proxy.roundTrip(r)
}

func (t *transport) CloseIdleConnections() {
	(&http.Client{Transport: t.direct}).CloseIdleConnections()
}

// proxyPath sends requests through the API server's service proxy, with a ticket.
type proxyPath struct {
	Fallback

	mu   sync.Mutex
	kube *Kubernetes
	// next is nil until the path is in use.
	next    http.RoundTripper
	ticket  string
	created time.Time
}

func (p *proxyPath) inUse() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.next != nil
}

// open reports whether the user may take this path.
func (p *proxyPath) open(ctx context.Context) (bool, error) {
	kube, err := Connect(p.REST)
	if err != nil {
		return false, err
	}
	review := authorizationv1.SelfSubjectAccessReview{Spec: authorizationv1.SelfSubjectAccessReviewSpec{
		ResourceAttributes: &authorizationv1.ResourceAttributes{
			Namespace: p.Namespace, Verb: "create", Resource: "services", Subresource: "proxy", Name: p.Service,
		},
	}}
	err = kube.create(ctx, "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review)
	if err != nil || !review.Status.Allowed {
		return false, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.kube = kube
	p.next, err = rest.TransportFor(p.REST)
	return err == nil, err
}

func (p *proxyPath) roundTrip(r *http.Request) (_ *http.Response, err error) {
	p.mu.Lock()
	if time.Since(p.created) > ticketRenewal {
		if p.ticket, err = p.kube.newTicket(r.Context()); err == nil {
			p.created = time.Now()
		}
	}
	kube := p.kube
	next := p.next
	ticket := p.ticket
	p.mu.Unlock()
	if err != nil {
		return nil, err
	}
	out := r.Clone(r.Context())
	if r.GetBody != nil { // The direct path has closed the first.
		if out.Body, err = r.GetBody(); err != nil {
			return nil, err
		}
	}
	out.Host = ""
	out.URL = kube.core.Get().AbsPath("/api/v1/namespaces", p.Namespace, "services", p.Service, "proxy", r.URL.Path).URL()
	out.URL.RawQuery = r.URL.RawQuery
	out.Header.Set(ticketHeader, ticket)
	response, err := next.RoundTrip(out)
	if err != nil || response.StatusCode == http.StatusOK {
		return response, err
	}
	return p.ownError(response)
}

// ownError passes on an error response of the UI. Those of the API server become
// errors, because the client would take them for an agent's.
func (p *proxyPath) ownError(response *http.Response) (*http.Response, error) {
	defer response.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(response.Body, 64<<10))
	var fields struct{ Error, Message string }
	if json.Unmarshal(body, &fields) == nil && fields.Error != "" {
		passed := *response
		passed.Body = io.NopCloser(bytes.NewReader(body))
		return &passed, nil
	}
	return nil, fmt.Errorf("the API server cannot reach the shared UI in namespace %s: %s: "+
		"check that it runs and has observers (clustermesh upgrade --ui-observers), and that no firewall blocks its port",
		p.Namespace, cmp.Or(fields.Message, response.Status))
}
