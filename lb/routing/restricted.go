package routing

// RestrictedPorts returns the Service ports that the route's access controls
// protect. A route for one namespace's clients protects none, because any
// namespace could otherwise cut off another's Service.
func (r *Route) RestrictedPorts() (ports []ServicePort) {
	if !r.InMesh() || !r.Restricts() {
		return nil
	}
	for _, p := range r.Parents {
		if p.Service != (ServicePort{}) && p.Clients == "" {
			ports = append(ports, p.Service)
		}
	}
	return ports
}

// ClosedBecause returns why the row rejects all requests in place of an access
// control, or "" if it serves any.
func (r *Route) ClosedBecause() (reason string) {
	for _, f := range r.Filters {
		if f.Respond != nil && f.Respond.Closed != "" {
			return f.Respond.Closed
		}
	}

	for _, rule := range r.Rules {
		if rule.Closed == nil {
			return ""
		}
		if reason == "" && rule.Closed.Guards {
			reason = rule.Closed.Reason
		}
	}
	return reason
}
