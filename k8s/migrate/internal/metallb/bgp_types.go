package metallb

// This file has the specs of Cilium's BGP kinds.

type clusterSpec struct {
	NodeSelector *selector  `json:"nodeSelector"`
	Instances    []instance `json:"bgpInstances"`
}

// instance and peer also have the fields of a node's override.
type instance struct {
	Name      string `json:"name"`
	LocalASN  uint32 `json:"localASN"`
	LocalPort int    `json:"localPort"`
	RouterID  string `json:"routerID"`
	Peers     []peer `json:"peers"`
}

type peer struct {
	Name          string            `json:"name"`
	PeerAddress   string            `json:"peerAddress"`
	PeerASN       uint32            `json:"peerASN"`
	AutoDiscovery any               `json:"autoDiscovery"`
	PeerConfigRef map[string]string `json:"peerConfigRef"`
	LocalAddress  string            `json:"localAddress"`
	LocalPort     int               `json:"localPort"`
}

type timers struct {
	ConnectRetryTimeSeconds int `json:"connectRetryTimeSeconds"`
	HoldTimeSeconds         int `json:"holdTimeSeconds"`
	KeepAliveTimeSeconds    int `json:"keepAliveTimeSeconds"`
}

// peerOptions are the same in the legacy kind.
type peerOptions struct {
	AuthSecretRef   string          `json:"authSecretRef"`
	GracefulRestart gracefulRestart `json:"gracefulRestart"`
	Families        []family        `json:"families"`
}

type gracefulRestart struct {
	Enabled            bool `json:"enabled"`
	RestartTimeSeconds int  `json:"restartTimeSeconds"`
}

type family struct {
	AFI            string    `json:"afi"`
	SAFI           string    `json:"safi"`
	Advertisements *selector `json:"advertisements"`
}

type peerSpec struct {
	peerOptions
	Timers       timers    `json:"timers"`
	EBGPMultihop int       `json:"ebgpMultihop"`
	Transport    transport `json:"transport"`
}

type transport struct {
	PeerPort        int    `json:"peerPort"`
	LocalPort       int    `json:"localPort"`
	SourceInterface string `json:"sourceInterface"`
}

type advertisementSpec struct {
	Advertisements []advertisement `json:"advertisements"`
}

type advertisement struct {
	Type       string         `json:"advertisementType"`
	Selector   *selector      `json:"selector"`
	Service    serviceOptions `json:"service"`
	Interface  any            `json:"interface"`
	Attributes attributes     `json:"attributes"`
}

type serviceOptions struct {
	Addresses             []string `json:"addresses"`
	AggregationLengthIPv4 *int     `json:"aggregationLengthIPv4"`
	AggregationLengthIPv6 *int     `json:"aggregationLengthIPv6"`
}

type attributes struct {
	Communities     communities `json:"communities"`
	LocalPreference uint32      `json:"localPreference"`
}

type communities struct {
	Standard  []string `json:"standard"`
	Large     []string `json:"large"`
	WellKnown []string `json:"wellKnown"`
}

type legacySpec struct {
	NodeSelector   *selector       `json:"nodeSelector"`
	VirtualRouters []virtualRouter `json:"virtualRouters"`
}

type virtualRouter struct {
	LocalASN              uint32     `json:"localASN"`
	ExportPodCIDR         bool       `json:"exportPodCIDR"`
	PodIPPoolSelector     *selector  `json:"podIPPoolSelector"`
	ServiceSelector       *selector  `json:"serviceSelector"`
	ServiceAdvertisements []string   `json:"serviceAdvertisements"`
	Neighbors             []neighbor `json:"neighbors"`
}

type neighbor struct {
	peerOptions
	timers
	PeerAddress              string `json:"peerAddress"`
	PeerASN                  uint32 `json:"peerASN"`
	PeerPort                 int    `json:"peerPort"`
	EBGPMultihopTTL          int    `json:"eBGPMultihopTTL"`
	AdvertisedPathAttributes []any  `json:"advertisedPathAttributes"`
}
