package identity

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// JobValidity is how long the certificate of a job is valid.
const JobValidity = time.Hour

// jobProtocol is the ALPN name (RFC 7301) by which a job announces the kind of its certificate. It is never
// selected.
const jobProtocol = "fermata-job"

// Delegate creates a key and a certificate of role job. It returns both, and the agent's certificate, as the
// contents of one PEM file.
//
// The agent signs the certificate with its own key, like a proxy certificate (RFC 3820). So a job can begin
// without a coordinator, and no machine needs the authority's key.
func (i *Identity) Delegate(uid uint32, job string) ([]byte, error) {
	who := Peer{Role: RoleJob, Name: fmt.Sprintf("%d.%s", uid, job)}
	if err := who.Validate(); err != nil {
		return nil, err
	}
	if i.peer.Role != RoleAgent {
		return nil, fmt.Errorf("%s cannot issue the certificate of a job; only an agent can", i.peer)
	}
	own := i.current().cert
	certDER, key, err := sign(Request{Role: RoleJob, Name: who.Name, Validity: JobValidity}, i.now(), own.Leaf, own.PrivateKey)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode key for %s: %w", who, err)
	}
	block := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	return slices.Concat(block("CERTIFICATE", certDER), block("CERTIFICATE", own.Leaf.Raw), block("PRIVATE KEY", keyDER)), nil
}

// Job returns the user and the job that a certificate of role job names.
func (p Peer) Job() (uid uint32, id string, err error) {
	user, id, _ := strings.Cut(p.Name, ".")
	n, err := strconv.ParseUint(user, 10, 32)
	if err != nil || n == 0 || id == "" || p.Role != RoleJob || p.Node == "" {
		return 0, "", fmt.Errorf("%s is not a job of an ordinary user", p)
	}
	return uint32(n), id, nil
}

// jobServer returns the configuration of one connection from a job. The library cannot verify its chain,
// because an agent is no authority.
func (i *Identity) jobServer() *tls.Config {
	config := i.server(nil)
	config.ClientAuth = tls.RequireAnyClientCert
	config.VerifyConnection = func(cs tls.ConnectionState) error { return verifyJob(cs.PeerCertificates, config.ClientCAs, i.now()) }
	return config
}

// verifyJob checks that a chain consists of a valid certificate of a job, and of that of the agent that has
// signed it.
func verifyJob(chain []*x509.Certificate, roots *x509.CertPool, now time.Time) error {
	if _, err := jobOf(chain); err != nil {
		return err
	}
	job, agent := chain[0], chain[1]
	if now.Before(job.NotBefore) || now.After(job.NotAfter) || job.NotAfter.Sub(job.NotBefore) > JobValidity+backdate {
		return errors.New("the certificate of the job has expired, or is valid for too long")
	}
	_, err := agent.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if err != nil {
		return err
	}
	return agent.CheckSignature(job.SignatureAlgorithm, job.RawTBSCertificate, job.Signature)
}

// jobOf returns the job that a chain names. It verifies no signature.
func jobOf(chain []*x509.Certificate) (Peer, error) {
	if len(chain) != 2 {
		return Peer{}, fmt.Errorf("a job has sent %d certificates, want its own and that of its node", len(chain))
	}
	job, jobErr := peerOfCertificate(chain[0])
	agent, agentErr := peerOfCertificate(chain[1])
	if err := errors.Join(jobErr, agentErr); err != nil {
		return Peer{}, err
	}
	if job.Role != RoleJob || agent.Role != RoleAgent {
		return Peer{}, fmt.Errorf("%s cannot issue a certificate for %s", agent, job)
	}
	job.Node = agent.Name
	return job, nil
}
