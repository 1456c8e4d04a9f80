package api

// Companion describes the processes of one kind that outlive the agent.
type Companion struct {
	// Name is proxy, gateway, wireguard, transit or dns.
	Name string `json:"name"`
	// Restarts counts the failures of a serving process since the agent started.
	Restarts    uint64 `json:"restarts"`
	LastFailure string `json:"lastFailure,omitempty"`
	// Memory and MemoryLimit are in bytes. They and CPUWeight are read from the
	// cgroup, and are 0 if it does not have them.
	Memory      int64 `json:"memory,omitempty"`
	MemoryLimit int64 `json:"memoryLimit,omitempty"`
	CPUWeight   int   `json:"cpuWeight,omitempty"`
	// MissingControllers lists the cgroup v2 controllers that it lacks, of cpu and
	// memory. The kernel does not enforce their settings.
	MissingControllers []string `json:"missingControllers,omitempty"`
}
