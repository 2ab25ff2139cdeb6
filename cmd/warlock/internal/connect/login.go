package connect

import (
	"cmp"
	"context"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// A loginFunc returns the current user and password. Either may be empty.
type loginFunc = func(context.Context) (user, password string, err error)

// login returns the Redis credentials, given those in the URL.
func (s Source) login(fromURL login) (user, password string, err error) {
	if user, err = s.credential(s.User, s.UserFile, fromURL.user, "WARLOCK_USER"); err != nil {
		return "", "", err
	}
	password, err = s.credential("", s.PasswordFile, fromURL.password, "WARLOCK_PASSWORD")
	return user, password, err
}

// sentinelLogin returns the Sentinel credentials.
func (s Source) sentinelLogin() (user, password string, err error) {
	if user, err = s.credential("", "", "", "WARLOCK_SENTINEL_USER"); err != nil {
		return "", "", err
	}
	password, err = s.credential("", "", "", "WARLOCK_SENTINEL_PASSWORD")
	return user, password, err
}

// credential returns a user name or password from the first source that is set:
// flag, file, a URL on the command line, $variable, the file named by
// $variable_FILE, a URL in the environment.
func (s Source) credential(flag, file, fromURL, variable string) (string, error) {
	value := s.Env(variable)
	switch {
	case flag != "":
		return flag, nil
	case file != "":
		return secret(file)
	case s.URL != "" && fromURL != "":
		return fromURL, nil
	case value != "":
		return value, nil
	}
	value, err := secret(s.Env(variable + "_FILE"))
	return cmp.Or(value, fromURL), err
}

// Warnings describes the settings that have no effect. It omits the user name, which
// is really the password in redis://password@host.
func (s Source) Warnings() (warnings []string) {
	a, redisLogin, sentinelLogin, err := s.resolve()
	if err != nil {
		return nil
	}
	skipsVerify, _ := strconv.ParseBool(a.base.Query().Get("skip_verify"))
	if skipsVerify && a.tls.caCert.value != "" {
		warnings = append(warnings, a.tls.caCert.name+" is ignored, because skip_verify in "+
			"the URL accepts any certificate: remove skip_verify to verify the server")
	}
	ignored := func(read loginFunc) bool {
		user, password, _ := read(context.Background())
		return user != "" && user != "default" && password == ""
	}
	if ignored(redisLogin) {
		warnings = append(warnings, "the user name is ignored without a password: "+
			"set --password-file or WARLOCK_PASSWORD")
	}
	if ignored(sentinelLogin) {
		warnings = append(warnings, "the Sentinel user name is ignored without a password: "+
			"set WARLOCK_SENTINEL_PASSWORD")
	}
	return warnings
}

// onFailoverConnect returns an OnConnect function that logs in to Sentinels, for
// which go-redis supports only a fixed password. It also sets the client name,
// which go-redis would try to set before this login.
func onFailoverConnect(sentinels loginFunc, name string) func(context.Context, *redis.Conn) error {
	return func(ctx context.Context, conn *redis.Conn) error {
		user, password, err := sentinels(ctx)
		// go-redis calls OnConnect for the master too, whose address has this placeholder.
		if password != "" && !strings.HasPrefix(conn.String(), "Redis<FailoverClient ") {
			err = conn.AuthACL(ctx, cmp.Or(user, "default"), password).Err()
		}
		if err == nil && name != "" {
			err = conn.ClientSetName(ctx, name).Err()
		}
		return err
	}
}
