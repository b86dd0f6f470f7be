package coordinator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"fermata/coordinator/store/etcdstore"
	"fermata/protocol/address"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	// etcdDialTimeout bounds the first connection to an external etcd.
	etcdDialTimeout = 5 * time.Second
	// etcdRetry is the pause between attempts to log in to an etcd that does not answer.
	etcdRetry = time.Second
)

// checkEndpoint refuses endpoints that the etcd client would silently misinterpret.
func checkEndpoint(endpoint string, hasTLS, hasUser bool) error {
	shown, rest := endpoint, endpoint
	if at := strings.LastIndex(endpoint, "@"); at >= 0 {
		scheme, _, found := strings.Cut(endpoint, "://")
		if rest = endpoint[at+1:]; found {
			rest = scheme + "://" + rest
		}
		return fmt.Errorf("endpoint %s: credentials in the address are ignored; set username and password_file", rest)
	}
	scheme, place, found := strings.Cut(rest, "://")
	if !found {
		if path, isUnix := strings.CutPrefix(rest, "unix:"); isUnix {
			return checkSocket(path)
		}
		scheme, place = "", rest
	}
	switch scheme {
	case "unix", "unixs":
		return checkSocket(place)
	case "", "http", "https":
	default:
		return fmt.Errorf("endpoint %s: unknown scheme %s; use http, https or unix", shown, scheme)
	}
	if scheme == "http" && hasTLS {
		return fmt.Errorf("endpoint %s: http would ignore the certificate; use https", shown)
	}
	u, err := url.Parse("//" + place)
	if err != nil || u.Host == "" || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return fmt.Errorf("endpoint %s: want SCHEME://HOST:PORT", shown)
	}
	if _, _, err := net.SplitHostPort(u.Host); err != nil {
		return fmt.Errorf("endpoint %s: the port is missing", shown)
	}
	if encrypted := scheme == "https" || scheme == "" && hasTLS; hasUser && !encrypted && identity.PlaintextAllowed(u.Host) != nil {
		return fmt.Errorf("endpoint %s: the password would be sent unencrypted; use https", shown)
	}
	return nil
}

// checkSocket refuses socket paths that the etcd client would misread, because it parses
// endpoints as URLs.
func checkSocket(path string) error {
	if strings.ContainsAny(path, "%#? ") {
		return fmt.Errorf("endpoint unix:%s: the etcd client does not support %%, #, ? or spaces in a path", path)
	}
	return address.Check("unix:" + path)
}

// connectEtcd returns a client of an external etcd. With a username it logs in first and,
// while etcd does not answer, retries until ctx ends.
func (c *Coordinator) connectEtcd(ctx context.Context) (client *clientv3.Client, err error) {
	e, warned := c.cfg.Etcd, false
	err = wait.Until(ctx, etcdRetry, func() (bool, error) {
		client, err = clientv3.New(clientv3.Config{
			Endpoints: slices.Clone(e.Endpoints), TLS: e.TLS, Username: e.Username, Password: e.Password,
			DialTimeout: etcdDialTimeout, DialKeepAliveTime: etcdDialTimeout, DialKeepAliveTimeout: etcdDialTimeout,
			DialOptions: []grpc.DialOption{grpc.WithNoProxy()}, // https_proxy is meant for the web
			Logger:      zap.NewNop(),                          // errors are returned by the calls
		})
		if err == nil {
			return true, nil
		}
		if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, clientv3.ErrNoAvailableEndpoints) {
			err = fault.Wrap(fault.Unavailable, err, "")
		}
		explained := etcdstore.Explain(e.Endpoints, err)
		if fault.ClassOf(explained) != fault.Unavailable {
			return false, explained
		}
		if !warned {
			c.log.Warn("etcd does not answer, waiting for it", "error", explained, "endpoints", etcdstore.Reach(ctx, e.Endpoints))
		}
		warned = true
		return false, nil
	})
	return client, err
}
