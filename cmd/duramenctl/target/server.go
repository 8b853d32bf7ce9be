package target

import (
	"flag"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// Server holds the flags of a command that prints a report from a server.
type Server struct {
	cli.Server
	Output
}

// RegisterFlags registers the connection flags, -tenant and -format on f.
func (s *Server) RegisterFlags(f *flag.FlagSet) {
	s.Server.RegisterFlags(f)
	s.RegisterFormat(f)
}

// RegisterWithoutTenant is like RegisterFlags, but omits -tenant.
func (s *Server) RegisterWithoutTenant(f *flag.FlagSet) {
	s.RegisterDefaultURL(f)
	s.RegisterFormat(f)
}
