// Package neighbours emulates other node software that could interfere with
// Causeway's traffic. Each emulation is based on the upstream source that its
// comment cites.
//
// Tests named TestBeside… run a mesh alongside each.
package neighbours

// Rules holds the commands that install and remove other software's rules on a
// node.
type Rules struct {
	Add, Remove [][]string
}

// CalicoNFTables emulates Calico in nftables mode. Its first prerouting and
// output rules clear its mark bits, of which it uses four
// (felix/rules/static.go, StaticRawPreroutingChain and StaticRawOutputChain;
// IptablesMarkMask is 0xffff0000).
var CalicoNFTables = Rules{
	Add: [][]string{{"nft", `
		add table inet calico
		add chain inet calico raw-PREROUTING { type filter hook prerouting priority raw; }
		add chain inet calico raw-OUTPUT { type filter hook output priority raw; }
		add rule inet calico raw-PREROUTING meta mark set meta mark and 0xfff0ffff
		add rule inet calico raw-OUTPUT meta mark set meta mark and 0xfff0ffff`}},
	Remove: [][]string{{"nft", "delete table inet calico"}},
}

// CalicoIPTables is like [CalicoNFTables], for iptables mode.
var CalicoIPTables = Rules{
	Add: [][]string{
		{"iptables-legacy", "-t", "raw", "-I", "PREROUTING", "-j", "MARK", "--and-mark", "0xfff0ffff"},
		{"iptables-legacy", "-t", "raw", "-I", "OUTPUT", "-j", "MARK", "--and-mark", "0xfff0ffff"},
	},
	Remove: [][]string{
		{"iptables-legacy", "-t", "raw", "-D", "PREROUTING", "1"},
		{"iptables-legacy", "-t", "raw", "-D", "OUTPUT", "1"},
	},
}

// KubeProxyBit is the mark bit that makes kube-proxy masquerade a packet
// (--iptables-masquerade-bit 14).
const KubeProxyBit = 1 << 14

// KubeProxy emulates the effect of kube-proxy's nftables mode on unrelated
// traffic: it masquerades packets marked with [KubeProxyBit]
// (pkg/proxy/nftables/proxier.go, chains nat-postrouting and masquerading). The
// iptables mode does the same in KUBE-POSTROUTING.
var KubeProxy = Rules{
	Add: [][]string{{"nft", `
		add table ip kube-proxy
		add chain ip kube-proxy nat-postrouting { type nat hook postrouting priority srcnat; }
		add chain ip kube-proxy masquerading
		add rule ip kube-proxy nat-postrouting jump masquerading
		add rule ip kube-proxy masquerading meta mark and 0x4000 == 0 return
		add rule ip kube-proxy masquerading meta mark set meta mark xor 0x4000
		add rule ip kube-proxy masquerading masquerade fully-random`}},
	Remove: [][]string{{"nft", "delete table ip kube-proxy"}},
}
