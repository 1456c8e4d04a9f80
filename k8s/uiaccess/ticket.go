package uiaccess

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity/pki"
)

// A ticket proves a user's identity to the UI without giving it their credential.
// The API server's service proxy forwards neither tokens nor client certificates,
// but it records the creator of a CertificateSigningRequest in its immutable spec.
// So the CLI creates one whose name is the hash of a secret, and presents that
// secret. Nothing signs the request, and Kubernetes deletes it after a day.
const (
	ticketHeader = "X-Causeway-Ticket"
	ticketSigner = "causeway.io/observe"
	ticketsPath  = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
	// ticketLifetime is how long the UI accepts a ticket for new queries. The CLI
	// replaces it earlier, in case the UI's clock is ahead.
	ticketLifetime = time.Hour
	ticketRenewal  = 45 * time.Minute
)

// ticketObject has the used fields of a CertificateSigningRequest.
type ticketObject struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		Request    []byte   `json:"request"`
		SignerName string   `json:"signerName"`
		Usages     []string `json:"usages"`
		user
	} `json:"spec"`
}

func ticketName(ticket string) string {
	return fmt.Sprintf("causeway-observe-%x", sha256.Sum256([]byte(ticket)))
}

// newTicket returns a ticket of the client's own user.
func (k *Kubernetes) newTicket(ctx context.Context) (string, error) {
	// The key is discarded, so a certificate would be of no use.
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return "", err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader,
		&x509.CertificateRequest{Subject: pkix.Name{CommonName: "clustermesh observe"}}, key)
	if err != nil {
		return "", err
	}
	ticket := rand.Text()
	var object ticketObject
	object.Metadata.Name = ticketName(ticket)
	object.Spec.Request = pki.EncodePEM("CERTIFICATE REQUEST", request)
	object.Spec.SignerName = ticketSigner
	object.Spec.Usages = []string{"digital signature"}
	if err := k.create(ctx, ticketsPath, &object); err != nil {
		return "", fmt.Errorf("create a CertificateSigningRequest to prove your identity to the shared UI: %w", err)
	}
	return ticket, nil
}

func (k *Kubernetes) userOfTicket(ctx context.Context, ticket string) (user, error) {
	if strings.TrimSpace(ticket) == "" {
		return user{}, errRejected
	}
	var object ticketObject
	err := decode(k.core.Get().AbsPath(ticketsPath, ticketName(ticket)).Do(ctx), &object)
	switch {
	case apierrors.IsNotFound(err):
		return user{}, errRejected
	case err != nil:
		return user{}, fmt.Errorf("read a CertificateSigningRequest: %w", err)
	case object.Spec.SignerName != ticketSigner, object.Spec.Username == "",
		time.Since(object.Metadata.CreationTimestamp.Time) > ticketLifetime:
		return user{}, errRejected
	}
	return object.Spec.user, nil
}
