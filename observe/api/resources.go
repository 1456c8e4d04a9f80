package api

// ResourceUsage is the use of a bounded resource, such as a connection table.
type ResourceUsage struct {
	// Name is listed in docs/use/sizing.md. Later releases may add names.
	Name string `json:"name"`
	Used int    `json:"used"`
	// Extended is the part of Used that is in the maps by which a connection table
	// has grown.
	Extended int `json:"extended,omitempty"`
	// Capacity is 0 if it is unknown.
	Capacity int `json:"capacity"`
	// Lost counts what was rejected or evicted for lack of room. It may include
	// losses from before the agent started, and may restart from 0.
	Lost uint64 `json:"lost"`
	// Heaviest is the largest consumer, as NAMESPACE/POD or an IP, and
	// HeaviestUsed is its part of Used. They are empty if it is unknown.
	Heaviest     string `json:"heaviest,omitempty"`
	HeaviestUsed int    `json:"heaviestUsed,omitempty"`
	// BestEffort is true if traffic does not suffer when the resource is full, as
	// with a cache. It then causes no problem or alert.
	BestEffort bool `json:"bestEffort,omitempty"`
}
