package options

// Planning says which options the installer may complete or reject when it plans a change.
type Planning struct {
	// SkipChecks accepts unsupported platforms, another cluster ID, CIDRs that the
	// cluster contradicts, and changes that remove agents.
	SkipChecks bool
	// SkipVirtual accepts nodes that cannot run an agent, such as Fargate's.
	SkipVirtual bool
	// KeepRouting means that the user has chosen RouteByAddress, even if it is false.
	KeepRouting bool
	// KeepMembers means that the user has chosen Members or StoreNodes, even if they are unchanged.
	KeepMembers bool
}
