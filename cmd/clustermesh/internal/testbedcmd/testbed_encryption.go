//go:build linux && !client && !image

package testbedcmd

import (
	"strings"

	"causeway/identity"
	"causeway/testbed"
)

// encryptionFlag is the value of --encryption for commands with one mode for all
// clusters.
type encryptionFlag identity.Encryption

func (f *encryptionFlag) Type() string { return "all|inter-cluster|off" }
func (f *encryptionFlag) String() string {
	if *f == "" {
		return string(identity.EncryptAll)
	}
	return string(*f)
}
func (f *encryptionFlag) Set(s string) error {
	mode, err := identity.ParseEncryption(s)
	*f = encryptionFlag(mode)
	return err
}

// encryptionsFlag is the value of --encryption where clusters may differ: MODE
// for all, CLUSTER=MODE for one.
type encryptionsFlag struct{ o *testbed.Options }

func (encryptionsFlag) Repeatable()      {}
func (f encryptionsFlag) Type() string   { return "[CLUSTER=]all|inter-cluster|off" }
func (f encryptionsFlag) String() string { return string(identity.EncryptAll) }
func (f encryptionsFlag) Set(s string) error {
	for part := range strings.SplitSeq(s, ",") {
		cluster, text, one := strings.Cut(part, "=")
		if !one {
			text = part
		}
		mode, err := identity.ParseEncryption(text)
		if err != nil {
			return err
		}
		if !one {
			f.o.Encryption = mode
			continue
		}
		if f.o.EncryptionOf == nil {
			f.o.EncryptionOf = map[string]identity.Encryption{}
		}
		f.o.EncryptionOf[cluster] = mode
	}
	return nil
}

// networksFlag is the value of --network: NETWORK for all clusters,
// CLUSTER=NETWORK for one.
type networksFlag struct{ o *testbed.Options }

func (networksFlag) Repeatable()      {}
func (f networksFlag) Type() string   { return "[CLUSTER=]MODE" }
func (f networksFlag) String() string { return string(testbed.NetworkCNI) }
func (f networksFlag) Set(s string) error {
	setPerCluster(s, &f.o.Network, &f.o.NetworkOf)
	return nil
}

// underlayFlag is the value of --underlay.
type underlayFlag testbed.Underlay

func (f *underlayFlag) Type() string       { return "ipv4|ipv6" }
func (f *underlayFlag) String() string     { return string(*f) }
func (f *underlayFlag) Set(s string) error { *f = underlayFlag(s); return nil }
