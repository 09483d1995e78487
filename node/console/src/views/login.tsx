// The ways to log in that this node offers.

import { useLoad } from "../api";
import { Field, Form } from "../form";
import { beginSignIn, type Issuer, setLogin } from "../session";
import { Failure, Loaded } from "../table";

interface Methods {
  password: boolean;
  token: boolean;
  issuers: Issuer[];
}

/** `error` says why the last login has failed or ended. */
export function Login({ error }: { error?: Error }) {
  // Without the login, which may have ended.
  const load = async () => (await (await fetch("sign-in.json")).json()) as Methods;
  const methods = useLoad("methods", load);
  if (location.protocol !== "https:") {
    return <Failure error={new Error("This cluster needs a login. Open it with https://.")} />;
  }
  return (
    <section>
      <h1>Log in</h1>
      {error && <Failure error={error} />}
      <Loaded of={methods}>
        {({ password, token, issuers }) => (
          <>
            {issuers.map((issuer) => (
              <Form button={`Sign in with ${issuer.name}`} submit={() => beginSignIn(issuer)}>
                {null}
              </Form>
            ))}
            {(password || token || !issuers.length) && (
              <Form button="Log in" submit={setLogin}>
                {password && <Field label="User" name="user" />}
                {password && <Field label="Password" name="password" type="password" />}
                <Field label={password ? "Or a token" : "Token"} name="token" type="password" />
              </Form>
            )}
          </>
        )}
      </Loaded>
    </section>
  );
}
