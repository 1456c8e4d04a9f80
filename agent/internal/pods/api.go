package pods

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"path/filepath"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/validate"
	"causeway/observe/api"
)

// Handle registers the local API handlers that add, update and delete pods.
func (p *Pods) Handle(mux *http.ServeMux) {
	mux.HandleFunc("GET "+api.PathCNI, func(w http.ResponseWriter, _ *http.Request) {
		reason := p.sandboxes.notReadyReason()
		api.Answer(w, api.CNI{
			Ready: reason == "", Reason: reason,
			Containers: p.cfg.Kubernetes == nil && !p.cfg.Node.Chained, DNS: p.cfg.DNS != nil,
		}, nil)
	})
	mux.HandleFunc("POST "+api.PathEndpoints, p.post)
	mux.HandleFunc("PATCH "+api.PathEndpoints+"/{namespace}/{name}", p.patch)
	mux.HandleFunc("DELETE "+api.PathEndpoints+"/{namespace}/{name}", p.del)
}

func (p *Pods) post(w http.ResponseWriter, r *http.Request) {
	var req api.EndpointRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	ep, err := p.add(r.Context(), req)
	added := api.Endpoint{Endpoint: ep}
	for _, a := range ep.Addresses() {
		if !ep.Chained { // otherwise another plugin owns the routes
			added.Gateways = append(added.Gateways, datapath.PodGateway(a))
		}
	}
	if ep.Network != "" && p.cfg.DNS != nil {
		added.DNS = p.cfg.DNS(ep.Namespace)
	}
	api.Answer(w, added, err)
}

func (p *Pods) patch(w http.ResponseWriter, r *http.Request) {
	var patch api.EndpointPatch
	if err := api.Decode(r, &patch); err != nil {
		api.Answer(w, nil, err)
		return
	}
	ep, err := p.registry.setState(r.PathValue("namespace")+"/"+r.PathValue("name"), patch.State)
	api.Answer(w, api.Endpoint{Endpoint: ep}, err)
}

func (p *Pods) del(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("namespace") + "/" + r.PathValue("name")
	if sandbox := r.URL.Query().Get("sandbox"); sandbox != "" {
		api.Answer(w, struct{}{}, p.registry.deleteSandbox(r.Context(), id, sandbox))
		return
	}
	api.Answer(w, struct{}{}, p.registry.delete(r.Context(), id))
}

// add connects a pod through the entry point for its kind.
func (p *Pods) add(ctx context.Context, req api.EndpointRequest) (identity.Endpoint, error) {
	ep, err := checkEndpoint(req)
	if err == nil {
		err = p.registry.checkChained(ep)
	}
	switch {
	case err != nil:
		return ep, err
	case ep.Network != "":
		return p.addContainer(ctx, ep)
	case ep.Sandbox == "":
		return p.addDeclared(ctx, ep)
	}

	connect := p.sandboxes.addSandbox
	if ep.Chained {
		connect = p.sandboxes.addChained
	}
	added, err := connect(ctx, ep)
	p.failedAdds.record(ep, err, time.Now())
	return added, err
}

// addDeclared connects a network namespace as a pod with the labels in the
// request.
func (p *Pods) addDeclared(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	if old, ok := p.registry.get(ep.ID()); ok {
		return ep, api.Conflict("endpoint %s already exists, with address %s", ep.ID(), joinAddresses(old.Addresses()))
	}
	if ep.Chained {
		return p.addPreconfigured(ctx, ep)
	}
	return p.registry.connect(ctx, ep, p.registry.allocateLink)
}

// setState changes an endpoint's state.
func (r *registry) setState(id string, state identity.EndpointState) (identity.Endpoint, error) {
	if !validState(state) {
		return identity.Endpoint{}, api.Invalid("state %q: want ready, not-ready or terminating", state)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	ep, ok := r.byID[id]
	if !ok {
		return ep, api.Missing("endpoint %s does not exist on this node", id)
	}
	if ep.Sandbox != "" && ep.Network == "" {
		return ep, api.Conflict("endpoint %s is a Kubernetes pod: its readiness comes from EndpointSlices", id)
	}
	if isForwarder(ep) {
		return ep, api.Conflict("endpoint %s forwards to a server: its readiness comes from health checks", id)
	}
	ep.State = state
	return ep, r.put(ep)
}

// delete disconnects an endpoint of any kind.
func (r *registry) delete(ctx context.Context, id string) error {
	removed, err := r.disconnect(ctx, id, func(identity.Endpoint) bool { return true })
	if !removed {
		return api.Missing("endpoint %s does not exist on this node", id)
	}
	return err
}

func checkEndpoint(req api.EndpointRequest) (identity.Endpoint, error) {
	ep := identity.Endpoint{
		Namespace: cmp.Or(req.Namespace, "default"), Name: req.Name, NetNS: req.NetNS,
		State: cmp.Or(req.State, identity.EndpointReady), Labels: identity.Labels{},
		Sandbox: req.Sandbox, UID: req.UID, Interface: cmp.Or(req.Interface, datapath.DefaultPodInterface),
	}
	if !validState(ep.State) {
		return ep, api.Invalid("state %q: want ready, not-ready or terminating", req.State)
	}
	if !filepath.IsAbs(req.NetNS) {
		return ep, api.Invalid("netns %q: want the absolute path of a network namespace", req.NetNS)
	}
	if err := datapath.CheckInterfaceName(ep.Interface); err != nil {
		return ep, api.Invalid("%w", err)
	}
	if err := validate.Endpoint(ep.ID()); err != nil {
		return ep, api.Invalid("%w", err)
	}
	if len(req.Addresses) > 0 {
		if err := setAssignedAddresses(&ep, req.Addresses); err != nil {
			return ep, err
		}
	}
	ep.Network = req.Network
	if ep.Network != "" {
		if err := checkContainer(req); err != nil {
			return ep, err
		}
	} else if req.Sandbox != "" {
		return ep, checkSandbox(req)
	}
	if req.UID != "" {
		return ep, api.Invalid("uid %q requires a sandbox: only Kubernetes pods have a UID", req.UID)
	}
	maps.Copy(ep.Labels, req.Labels)
	ep.Labels[identity.NamespaceLabel] = ep.Namespace
	if err := identity.CheckLabels(ep.Labels); err != nil {
		return ep, api.Invalid("%w", err)
	}
	return ep, nil
}

func validState(s identity.EndpointState) bool {
	return s == identity.EndpointReady || s == identity.EndpointNotReady || s == identity.EndpointTerminating
}
