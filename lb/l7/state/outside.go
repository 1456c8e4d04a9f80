package state

// PathOutside is served on the gateway proxy's feed socket. Given addresses as
// values of the query parameter [Address], it responds with a JSON array of those
// that belong to no pod, Service, Gateway or node of the mesh.
const (
	PathOutside = "/v1/l7/outside"
	Address     = "address"
)
