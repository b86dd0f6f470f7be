// Package faultgrpc carries error classes (package fault) over gRPC.
//
// Only this package maps classes to statuses and back. The status code is for
// tools that do not know Fermata. The class itself travels in an ErrorInfo
// detail. A status without that detail comes from the transport or from a
// server that is not Fermata's, not from a handler.
//
// Servers and clients install ServerOptions and DialOptions and never map
// errors themselves.
package faultgrpc

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// domain marks an ErrorInfo as Fermata's.
const domain = "fermata"

// maxMessage is the longest message in a status, in bytes. HTTP/2 trailers carry the
// message twice, the second time inside the details. Peers and proxies may limit
// trailers to 8 KiB.
const maxMessage = 2 << 10

// codeOf returns the status code that fits the class best. Classes may share a
// code, because the class itself travels too.
func codeOf(c fault.Class) codes.Code {
	switch c {
	case fault.None:
		return codes.OK
	case fault.Invalid:
		return codes.InvalidArgument
	case fault.NotFound:
		return codes.NotFound
	case fault.Exists:
		return codes.AlreadyExists
	case fault.Stale, fault.Busy, fault.Mismatch:
		return codes.FailedPrecondition
	case fault.Unavailable:
		return codes.Unavailable
	case fault.NoSpace:
		return codes.ResourceExhausted
	case fault.Corrupt:
		return codes.DataLoss
	case fault.Aborted:
		return codes.Aborted
	case fault.Deadline:
		return codes.DeadlineExceeded
	case fault.Unknown:
		return codes.Unknown
	case fault.Denied:
		return codes.PermissionDenied
	default:
		return codes.Internal
	}
}

// To converts the error of a handler to a status error that carries its class. It
// returns nil for nil, and a status that already carries a class unchanged.
func To(err error) error {
	if err == nil {
		return nil
	}
	class := fault.ClassOf(err)
	var classified fault.Classified
	if st, ok := status.FromError(err); ok && !errors.As(err, &classified) {
		if _, carried := carriedClass(st); carried {
			return err
		}
		class = classOfBare(st)
	}
	st := status.New(codeOf(class), clip(err.Error()))
	withClass, detailErr := st.WithDetails(&errdetails.ErrorInfo{Reason: class.String(), Domain: domain, Metadata: hintOf(err)})
	if detailErr != nil {
		return st.Err()
	}
	return withClass.Err()
}

// From converts the error of a call to an error with a class.
//
// An error from a handler keeps the class that the server gave it. An error from
// the transport is Unknown, because the server may have executed the call. There
// are two exceptions: the call was never sent (Unavailable), or the server refused
// it before a handler saw it (Denied, Invalid). If the caller's own context ended
// the call, errors.Is finds context.Canceled or context.DeadlineExceeded. An error
// that is not a status is returned unchanged.
func From(err error) error { return from(err, func(broken error) error { return broken }) }

// from is From, except that explain rewrites the errors of the connection.
func from(err error, explain func(broken error) error) error {
	var classified fault.Classified
	if err == nil || errors.As(err, &classified) {
		return err
	}
	st, ok := status.FromError(err)
	if !ok {
		return err
	}
	if class, carried := carriedClass(st); carried {
		return fault.Hinted(fault.New(class, "%s", st.Message()), carriedHint(st))
	}
	switch st.Code() {
	case codes.Canceled:
		return fault.Wrap(fault.Unknown, context.Canceled, "no answer")
	case codes.DeadlineExceeded:
		return fault.Wrap(fault.Unknown, context.DeadlineExceeded, "no answer")
	case codes.Unavailable:
		return explain(fault.New(classOfBare(st), "%s", plain(st.Message())))
	case codes.Unimplemented:
		if old := tooOld(st.Message()); old != nil {
			return old
		}
	}
	return fault.New(classOfBare(st), "%s", st.Message())
}

// plain removes the text that gRPC puts around the reason of a failed connection:
//
//	connection error: desc = "transport: Error while dialing: connection refused"
func plain(message string) string {
	if _, quoted, found := strings.Cut(message, "connection error: desc = "); found {
		if prefix, err := strconv.QuotedPrefix(quoted); err == nil {
			message, _ = strconv.Unquote(prefix) // cannot fail for a prefix from QuotedPrefix
		}
	}
	return strings.TrimPrefix(strings.TrimPrefix(message, "transport: "), "Error while dialing: ")
}

// hintKey is the key of the hint in the metadata of an ErrorInfo.
const hintKey = "hint"

// hintOf returns metadata with the hint of err, or nil if err has no hint of its own.
func hintOf(err error) map[string]string {
	hint := fault.HintOf(err)
	if hint == "" || hint == fault.ClassOf(err).Hint() {
		return nil
	}
	return map[string]string{hintKey: clip(hint)}
}

func carriedHint(st *status.Status) string {
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == domain {
			return info.GetMetadata()[hintKey]
		}
	}
	return ""
}

// carriedClass returns the class that To put into st.
func carriedClass(st *status.Status) (fault.Class, bool) {
	for _, d := range st.Details() {
		info, ok := d.(*errdetails.ErrorInfo)
		if !ok || info.GetDomain() != domain {
			continue
		}
		class, err := fault.ParseClass(info.GetReason())
		if err != nil || class == fault.None {
			// The class of a newer peer. It is unknown here, but a handler has answered.
			return fault.Internal, true
		}
		return class, true
	}
	return fault.None, false
}

// neverSent lists texts with which gRPC reports that it could not connect, so the
// call never left this process. gRPC may change these texts. The class is then
// Unknown, which is always safe. TestFrom_Transport notices the change.
var neverSent = []string{
	"transport: Error while dialing",
	"transport: authentication handshake failed",
	"error reading server preface",
}

// classOfBare returns the class of a status that carries none.
func classOfBare(st *status.Status) fault.Class {
	switch st.Code() {
	case codes.OK:
		return fault.None
	case codes.InvalidArgument, codes.Unimplemented:
		return fault.Invalid
	case codes.PermissionDenied, codes.Unauthenticated:
		return fault.Denied
	case codes.Unavailable:
		for _, text := range neverSent {
			if strings.Contains(st.Message(), text) {
				return fault.Unavailable
			}
		}
	}
	return fault.Unknown
}

// clip shortens s to maxMessage bytes and removes invalid UTF-8, which protobuf
// does not accept.
func clip(s string) string {
	return text.Clip(strings.ToValidUTF8(s, ""), maxMessage)
}
