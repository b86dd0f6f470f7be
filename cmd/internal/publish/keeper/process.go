package keeper

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// Verb is the first argument with which this binary runs Main.
const Verb = "keep-ports"

const (
	controlFD = 3 // the sockets of the ports follow

	lookEvery = 2 * time.Second // at the cluster
	// patience is how long a keeper waits for coordinators that do not answer. Their machine can reboot in that time.
	patience = 10 * time.Minute
)

// orders is what a keeper reads from its standard input.
type orders struct {
	Keeper
	Created int64
	Sockets *publish.Sockets
}

// inherited returns what spawn has given this process, and closes all other descriptors of the operator's shell.
func inherited(env *app.Env) (o orders, control *net.UnixListener, _ error) {
	if own, _ := syscall.Getsockname(controlFD); own == nil || json.NewDecoder(env.Stdin).Decode(&o) != nil {
		return o, nil, app.Usagef("only fermata itself can run %s; see fermata cluster ports --help", Verb)
	}
	for i := range o.Sockets.PortOf {
		syscall.CloseOnExec(controlFD + 1 + i)
		o.Sockets.Files = append(o.Sockets.Files, os.NewFile(uintptr(controlFD+1+i), "port"))
	}
	file := os.NewFile(controlFD, "control")
	l, err := net.FileListener(file)
	control, _ = l.(*net.UnixListener)
	return o, control, errors.Join(err, file.Close(), env.DropInherited())
}

// Main is the main function of a keeper.
func Main(ctx context.Context, env *app.Env) (err error) {
	o, control, err := inherited(env)
	if err != nil {
		return err
	}
	conn, err := remote.Dial(ctx, o.Target)
	if err != nil {
		return err
	}
	var failure atomic.Value
	ports, err := o.Sockets.Serve(publish.Config{Operator: conn, Cluster: o.Cluster, Failed: func(err error) {
		failure.Store(fmt.Sprintf("%s: %s", time.Now().Format(time.RFC3339), text.OneLine(err)))
	}})
	if err != nil {
		return err
	}
	ctx, end := context.WithCancel(ctx)
	defer end()
	lab.OnEnd(filepath.Dir(filepath.Dir(o.Target.Files.CA)), end) // a lab has DIR/certs/ca.crt
	var watching sync.WaitGroup
	watching.Go(func() {
		o.awaitEnd(ctx, conn)
		err = errors.Join(ports.Close(), control.Close(), conn.Close()) // who finds no keeper must find the ports free
	})
	for {
		command, acceptErr := control.AcceptUnix()
		if errors.Is(acceptErr, net.ErrClosed) {
			watching.Wait()
			return err
		} else if acceptErr != nil { // such as a lack of descriptors
			_ = wait.For(ctx, lookEvery) // the end of ctx closes control
			continue
		}
		s := status{PID: os.Getpid(), Created: o.Created, Ports: ports.Bound()}
		if s.Failure, _ = failure.Load().(string); answer(command, s) == askEnd {
			end()
			watching.Wait()
		}
		_ = command.Close() // it notices a failure
	}
}

// answer returns the request of a command, or 0.
func answer(command *net.UnixConn, s status) byte {
	var request [1]byte
	if checkPeer(command) == nil && command.SetDeadline(time.Now().Add(answerTime)) == nil {
		// The command notices a failure.
		_, _ = command.Read(request[:])
		_ = json.NewEncoder(command).Encode(s)
	}
	return request[0]
}

// awaitEnd returns when ctx ends, or the ports can lead nowhere any more.
func (o orders) awaitEnd(ctx context.Context, op api.OperatorClient) {
	own := status{Created: o.Created, Ports: o.Sockets.Ports}
	for heard := time.Now(); time.Since(heard) < patience && wait.For(ctx, lookEvery) == nil; {
		switch c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: o.Cluster}); {
		case err == nil && own.serves(c) && !isStopped(c):
			heard = time.Now()
		case err == nil, fault.ClassOf(err) == fault.NotFound:
			return
		}
	}
}

func isStopped(c *api.Cluster) bool {
	return c.GetState() == api.ClusterState_CLUSTER_STATE_STOPPED &&
		c.GetDesiredState() != api.ClusterState_CLUSTER_STATE_RUNNING
}
