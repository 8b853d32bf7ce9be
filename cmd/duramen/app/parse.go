package app

import (
	"cmp"
	"flag"

	"github.com/duramendb/duramen/internal/settings"
)

// Action is the operation that the command line requests. Its value is the name of the flag that
// selects it.
type Action string

// Actions of the command line. Run starts the server. The other actions print a result and exit.
const (
	Run     Action = ""
	Help    Action = "help"
	Version Action = "version"
	Check   Action = "config.check"
	Print   Action = "config.print"
)

// Command is a parsed command line: an action and the configuration that it applies to.
type Command struct {
	Action Action
	Config Config
}

// layers holds the state for building a Config from three sources: the configuration file, the
// environment and the command line. Each source sets the same flags and overrides the previous
// source.
type layers struct {
	settings.Layers

	cfg        Config
	configFile string
	expandEnv  settings.AutoBool
}

func newLayers() *layers {
	l := &layers{}
	l.Settings = flag.NewFlagSet("settings", flag.ContinueOnError)
	l.Commands = flag.NewFlagSet("commands", flag.ContinueOnError)
	l.cfg.RegisterFlags(l.Settings)
	l.Removed = map[string]string{
		"querier.store-gateway-addresses": "queriers find store-gateways in the ring, so delete the setting, and " +
			"set memberlist.join on all queriers and store-gateways",
	}
	f := l.Commands
	f.StringVar(&l.configFile, settings.ConfigFileFlag, "",
		"Path of the YAML configuration file. Environment variables and flags override it.")
	f.Var(&l.expandEnv, settings.ExpandEnvFlag,
		"Replace ${NAME} and ${NAME:default} in the configuration file with environment variables.")
	f.Bool(string(Check), false, "Validate the configuration and the files that it refers to, then exit.")
	f.Bool(string(Print), false, "Print the effective configuration as YAML, then exit.")
	f.Bool(string(Version), false, "Print the version, then exit.")
	f.Bool("h", false, "Print this help, then exit.")
	f.Bool(string(Help), false, "Print this help, then exit.")
	return l
}

// Parse builds the configuration from the defaults, the configuration file, environ and args. Each
// of these layers overrides the previous one. args excludes the program name, and environ has the
// format of os.Environ.
//
// Parse summarizes the errors of the first layer that has any, or else the validation errors.
func Parse(args, environ []string) (_ *Command, err error) {
	l := newLayers()
	defer func() { err = settings.Summarize(l.Variables.Redact(err)) }()

	// The arguments name the configuration file but also override it, so they are applied twice.
	if err := l.ApplyArgs(args); err != nil {
		return nil, err
	}
	action := l.action()
	if action == Help || action == Version {
		return &Command{Action: action, Config: DefaultConfig()}, nil
	}

	file := cmp.Or(l.configFile, settings.EnvValue(environ, settings.ConfigFileFlag))
	variables, err := settings.NewVariables(l.expandEnv, environ)
	if err != nil {
		return nil, err
	}
	l = newLayers()
	l.Variables = variables
	if err := l.ApplyFile(file); err != nil {
		return nil, err
	}
	if err := l.ApplyEnvironment(environ); err != nil {
		return nil, err
	}
	if err := l.ApplyArgs(args); err != nil {
		return nil, err
	}
	l.cfg.defaultClusterAddresses(l.Settings)
	if err := l.cfg.Validate(); err != nil {
		return nil, err
	}
	return &Command{Action: action, Config: l.cfg}, nil
}

// action returns the Action that the command-line flags request, such as printing the help or the
// version. The default is Run.
func (l *layers) action() Action {
	for _, a := range []Action{"h", Help, Version, Check, Print} {
		if l.Commands.Lookup(string(a)).Value.String() == "true" {
			if a == "h" {
				return Help
			}
			return a
		}
	}
	return Run
}
