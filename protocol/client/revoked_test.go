package client_test

import (
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait/waittest"
)

// Agents and coordinators keep their connections in the same way, and the same server code ends them.
func TestClient_HearsOfItsRevocationAndReturnsWithANewCertificate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	must(t, identity.CreateCA(dir, 0))
	issue := func(role identity.Role) identity.Files {
		files, err := identity.Issue(dir, identity.Request{Role: role, Name: "x"}, filepath.Join(dir, string(role)))
		must(t, err)
		return files
	}
	own, operator := issue(identity.RoleCoordinator), issue(identity.RoleOperator)
	id, err := identity.Load(own.Cert, own.Key, own.CA)
	must(t, err)
	lost, err := identity.ReadCertificate(operator.Cert)
	must(t, err)
	list, err := identity.SignRevocations(dir, []identity.Revocation{lost.Revocation(time.Now())})
	must(t, err)
	must(t, id.Learn(list.Bytes()))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer(id.ServerOptions(identity.ServiceRules())...)
	api.RegisterOperatorServer(server, newCoordinator("c"))
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // fails only if the server was stopped before
	defer serving.Wait()
	defer server.Stop()

	c, err := client.Dial(t.Context(), client.Site(dir, listener.Addr().String()))
	must(t, err)
	defer func() { must(t, c.Close()) }()
	call := func() error {
		_, err := c.Operator().ListNodes(t.Context(), &api.ListNodesRequest{})
		return err
	}
	if err := call(); fault.ClassOf(err) != fault.Denied || !strings.Contains(err.Error(), "operator x is revoked") {
		t.Fatalf("call with a revoked certificate: %v", err)
	}
	_, err = identity.Renew(dir, operator.Cert, 0)
	must(t, err)
	waittest.Until(t, 30*time.Second, "a call with the new certificate", func() bool { return call() == nil })
}
