package api

// Behind is the nodes of one cluster that run the same outdated version.
type Behind struct {
	Cluster string `json:"cluster"`
	Version string `json:"version"`
	// Newest is the highest version among this cluster's and its peers' nodes.
	Newest string `json:"newest"`
	Count  int    `json:"count"`
	// Nodes has the first few names.
	Nodes []string `json:"nodes"`
}
