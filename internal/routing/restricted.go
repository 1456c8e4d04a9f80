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
