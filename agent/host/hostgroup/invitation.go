package hostgroup

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"net/netip"
	"strings"

	"causeway/agent"
	"causeway/identity"
)

// A group token is reusable, and has its own name in place of the node's.
const joinTokenPrefix, groupTokenPrefix = "cmn1.", "cmn2."

// invitation has the settings that a further host needs. It is the fourth part
// of a join token: JSON and the CRC-32 of everything before, in base64url.
type invitation struct {
	GroupID string `json:"id"`
	// First and Server are the first host's name and address.
	First      string              `json:"first"`
	Server     netip.Addr          `json:"server"`
	Cluster    agent.ClusterConfig `json:"cluster"`
	Gossip     agent.GossipConfig  `json:"gossip"`
	Encryption identity.Encryption `json:"encryption"`
	Policy     agent.PolicyConfig  `json:"policy,omitzero"`

	// These are from the token.
	node     string
	reusable bool
}

// Invite adds the group's settings to a join token, if this host is in a group.
func Invite(token string) (string, error) {
	r, err := loadRecord()
	if r == nil || r.Phase == incomplete {
		return token, err
	}
	cfg, err := agent.LoadConfig(configFile)
	if err != nil {
		return "", err
	}
	cfg.Gossip.KeyFile = ""
	return invitation{
		GroupID: r.GroupID, First: r.Node, Server: cfg.Node.Address, Cluster: cfg.Cluster, Gossip: cfg.Gossip,
		Encryption: cfg.Encryption.Mode, Policy: cfg.Policy,
	}.appendTo(token), nil
}

func (i invitation) appendTo(token string) string {
	data, _ := json.Marshal(i) // It has only strings and numbers.
	data = binary.BigEndian.AppendUint32(data, crc32.ChecksumIEEE(append([]byte(token), data...)))
	return token + "." + base64.RawURLEncoding.EncodeToString(data)
}

// parseInvitation's errors do not quote the token.
func parseInvitation(token string) (i invitation, err error) {
	parts := strings.SplitN(token, ".", 4)
	if len(parts) < 4 {
		return i, errors.New("the join token is truncated, or its cluster was set up manually: " +
			"such a cluster's nodes read it from /etc/causeway/join-token")
	}
	data, err := base64.RawURLEncoding.DecodeString(parts[3])
	end := len(data) - crc32.Size
	if err != nil || end < 0 || json.Unmarshal(data[:end], &i) != nil || !i.Server.IsValid() ||
		crc32.ChecksumIEEE(append([]byte(strings.Join(parts[:3], ".")), data[:end]...)) !=
			binary.BigEndian.Uint32(data[end:]) {
		return i, errors.New("the join token is truncated or mistyped: copy the whole line again")
	}
	i.node = parts[1]
	i.reusable = strings.HasPrefix(token, groupTokenPrefix)
	return i, nil
}

// apply gives a host the settings that must match within its group.
func (i invitation) apply(cfg *agent.Config) {
	cfg.Cluster = i.Cluster
	cfg.Node.Name = i.node
	cfg.Encryption.Mode = i.Encryption
	cfg.Gossip.Mesh = i.Gossip.Mesh
	cfg.Gossip.Port = i.Gossip.Port
	cfg.Gossip.MeshPort = i.Gossip.MeshPort
	cfg.Policy = cmp.Or(cfg.Policy, i.Policy)
}
