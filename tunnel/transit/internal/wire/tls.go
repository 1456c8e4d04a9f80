package wire

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"strings"
	"time"
)

const (
	nameSuffix = ".transit.causeway"
	protocol   = "causeway-transit/1"
	maxMessage = 2 << 10 // bytes
)

// ErrRejected means that a transit node does not know the dialer's key.
var ErrRejected = errors.New("the transit node rejected the key")

// ErrNoOffer means that a cluster has not agreed to be reached through a hub.
var ErrNoOffer = errors.New(noOfferText)

// KeyIDOf returns the key that a ClientHello's server name selects.
func KeyIDOf(serverName string) (id KeyID, ok bool) {
	text, ok := strings.CutSuffix(serverName, nameSuffix)
	raw, err := hex.DecodeString(text)
	if !ok || err != nil || len(raw) != len(id) {
		return id, false
	}
	return KeyID(raw), true
}

// TLS returns the configuration for one end of an mTLS connection. crypto/tls
// has no external pre-shared keys, so both ends derive two Ed25519 keys from k,
// and each pins the other's.
func (k Key) TLS(dialer bool) (*tls.Config, error) {
	ownSeed := k.derive("tls dialer")
	otherSeed := k.derive("tls listener")
	if !dialer {
		ownSeed, otherSeed = otherSeed, ownSeed
	}
	own := ed25519.NewKeyFromSeed(ownSeed[:])
	other := ed25519.NewKeyFromSeed(otherSeed[:]).Public().(ed25519.PublicKey)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert, err := x509.CreateCertificate(nil, template, template, own.Public(), own)
	if err != nil {
		return nil, fmt.Errorf("create a transit certificate: %w", err)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: hex.EncodeToString(k.ID[:]) + nameSuffix,
		NextProtos:   []string{protocol},
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: own}},
		ClientAuth:   tls.RequireAnyClientCert, InsecureSkipVerify: true, // VerifyConnection checks the pinned key.
		VerifyConnection: func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) == 0 || !other.Equal(state.PeerCertificates[0].PublicKey) {
				return errors.New("the other end is not the expected transit node")
			}
			return nil
		},
		// The contents have their own encryption, so ML-KEM would protect only
		// frame headers, and it doubles the cost of a handshake.
		CurvePreferences:       []tls.CurveID{tls.X25519},
		SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
	}, nil
}

// Purposes of a TLS connection.
const (
	ForData    = "data"    // Records in both directions.
	ForControl = "control" // A yamux session, each of whose streams begins with a request ForStream.
	ForStream  = "stream"  // One connection to a service.
	ForCheck   = "check"   // Nothing beyond the response.
	// Streams on a control link, from a cluster to its hub and from the hub onward.
	ForRelay   = "relay"
	ForRelayed = "relayed"
)

// Request is the first message of a TLS connection or stream.
type Request struct {
	Greeting
	Purpose string `json:"purpose"`
	// The target of a stream. Cluster is set in a node's request and with ForRelay.
	// With ForRelayed it is the source.
	Cluster string `json:"cluster,omitempty"`
	Service string `json:"service,omitempty"`
	Address string `json:"address,omitempty"`
}

// Response accepts a Request, unless it has an Error.
type Response struct {
	Greeting
	Error string `json:"error,omitempty"`
	// NoOffer is true if Error wraps [ErrNoOffer].
	NoOffer bool `json:"noOffer,omitempty"`
}

// refusal is the error in a Response.
type refusal struct {
	text    string
	noOffer bool
}

func (r *refusal) Error() string { return r.text }

func (r *refusal) Is(target error) bool { return r.noOffer && target == ErrNoOffer }

// WriteMessage sends a Request or Response.
func WriteMessage(w io.Writer, message any) error {
	body, err := json.Marshal(message)
	if err != nil {
		return err
	}
	if len(body) > maxMessage {
		return fmt.Errorf("the message has %d bytes; the limit is %d", len(body), maxMessage)
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(body))), body...))
	return err
}

// ReadMessage receives a Request or Response, and reads nothing beyond it.
func ReadMessage(r io.Reader, message any) error {
	var prefix [2]byte
	if _, err := io.ReadFull(r, prefix[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint16(prefix[:])
	if size > maxMessage {
		return fmt.Errorf("the message has %d bytes; the limit is %d", size, maxMessage)
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(r, body); err != nil {
		return err
	}
	return json.Unmarshal(body, message)
}

// Ask sends a request and waits for the response. It closes conn if it fails.
func Ask(ctx context.Context, conn net.Conn, request Request) (Greeting, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	var response Response
	err := WriteMessage(conn, request)
	if err == nil {
		err = ReadMessage(conn, &response)
	}
	switch {
	case !stop():
		err = ctx.Err()
	case err == nil && response.Error != "":
		err = &refusal{text: Printable(response.Error, 300), noOffer: response.NoOffer || noOfferFrom06(response.Error)}
	}
	if err != nil {
		conn.Close()
	}
	return response.Greeting, err
}

// Open runs the dialer's TLS handshake on conn and sends a request. It closes
// conn if it fails.
func Open(ctx context.Context, conn net.Conn, key Key, request Request) (*tls.Conn, Greeting, error) {
	config, err := key.TLS(true)
	if err != nil {
		conn.Close()
		return nil, Greeting{}, err
	}
	config.NextProtos = append(config.NextProtos, key.Proof(NewStamp(time.Now())))
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		conn.Close()
		if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
			return nil, Greeting{}, ErrRejected
		}
		return nil, Greeting{}, fmt.Errorf("TLS handshake: %w", err)
	}
	greeting, err := Ask(ctx, secure, request)
	return secure, greeting, err
}

// Printable makes text from another cluster safe for logs and terminals.
func Printable(text string, limit int) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, text[:min(len(text), limit)])
}
