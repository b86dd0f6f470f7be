package front

import (
	"context"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// ServeTLS serves browsers with the certificate of an operator or viewer until ctx ends, and closes l. browse finds
// the caller in its context, as in a gRPC call.
func ServeTLS(ctx context.Context, l net.Listener, id *identity.Identity, browse Browse) error {
	server := &http.Server{TLSConfig: id.Server(identity.RoleOperator, identity.Viewer)}
	server.Handler = handler(func(w http.ResponseWriter, r *http.Request) error {
		if err := id.CheckRevoked(r.TLS.PeerCertificates...); err != nil {
			return err
		}
		if id.Leaf().VerifyHostname(hostOf(r)) != nil {
			return fault.New(fault.Denied, "the coordinator's certificate was not issued with --host %.100s", hostOf(r))
		}
		caller := peer.NewContext(r.Context(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: *r.TLS}})
		return browse.pass(w, r.WithContext(caller), strings.TrimPrefix(r.URL.Path, "/"))
	})
	return serve(ctx, l, server)
}
