package nbd_test

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"fermata/vmm/nbd"
)

// failing is a listener that returns some errors in turn.
type failing struct {
	net.Listener
	errs []error
}

func (l *failing) Accept() (_ net.Conn, err error) {
	err, l.errs = l.errs[0], l.errs[1:]
	return nil, err
}

func (*failing) Close() error { return nil }

func TestServe_OutlastsALackOfDescriptors(t *testing.T) {
	l := &failing{errs: []error{syscall.EMFILE, net.ErrClosed}}
	if err := new(nbd.Server).Serve(t.Context(), l); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the server has ended with %v, want it to go on until its listener is closed", err)
	}
}
