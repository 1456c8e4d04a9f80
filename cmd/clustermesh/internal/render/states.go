package render

import (
	"strings"

	"causeway/observe/api"
)

// States of a certificate.
const (
	certExpiresSoon = "expires soon"
	CertExpired     = "expired"
	CertNotYet      = "not valid yet"
)

// States of a peer.
const (
	PeerConnected    = "connected"
	peerNotConnected = "not connected"
	peerJoining      = "joining"
	PeerLeft         = "left"
)

// ColorOf returns the color of a status word.
func ColorOf(status string) string {
	switch word, _, _ := strings.Cut(status, ":"); word {
	case "error", "closed", "unavailable", "dead", "down", "suspect", "unreachable", peerNotConnected, CertExpired, CertNotYet:
		return Red
	case "pending", "syncing", "agent-down", "control-plane-down", peerJoining, PeerLeft, certExpiresSoon:
		return Yellow
	}
	return ""
}

// RowStatus returns a row's status in a word, with the reason if it is an error.
func RowStatus(s api.RowStatus) string {
	if s.Error != "" {
		return s.Kind + ": " + s.Error
	}
	return s.Kind
}
