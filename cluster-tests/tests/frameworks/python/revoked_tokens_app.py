"""Flask-JWT-Extended with a list of revoked tokens. If a marker ends before its token, the token is valid again."""

import secrets
import time

from flask import Flask
from flask_jwt_extended import JWTManager, create_access_token, decode_token, get_jwt, jwt_required
from redis import Redis

from support import URL

USERS = 40

app = Flask(__name__)
app.secret_key = secrets.token_hex()
manager = JWTManager(app)
revoked = Redis.from_url(URL)


@manager.token_in_blocklist_loader
def is_revoked(_header, claims):
    return bool(revoked.exists(claims["jti"]))


@app.get("/account")
@jwt_required()
def account():
    return "account"


@app.post("/logout")
@jwt_required()
def logout():
    revoked.set(get_jwt()["jti"], "", ex=app.config["JWT_ACCESS_TOKEN_EXPIRES"])
    return "logged out"


client = app.test_client()
for user in range(USERS):
    with app.app_context():
        token = create_access_token(str(user))
        claims = decode_token(token)
    headers = {"Authorization": f"Bearer {token}"}
    requests = [(client.get, "/account"), (client.post, "/logout"), (client.get, "/account")]
    codes = [send(path, headers=headers).status_code for send, path in requests]

    assert codes == [200, 200, 401], codes

    # The clock is read last, so the time between the two reads cannot fail the comparison.
    marker_ms = revoked.pttl(claims["jti"])
    token_ms = int(1000 * (claims["exp"] - time.time()))
    assert marker_ms >= token_ms, f"a token is valid for {token_ms} ms, its marker lives for {marker_ms} ms"
