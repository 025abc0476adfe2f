"""A Django site in one file, with six ways of caching. docs/postgresql.md explains it, and tables.toml keeps it right.

CACHE_URL names a whole database, which cacheops needs for its scripts. The PG… variables name PostgreSQL.
"""

import hashlib
import os

import django
import redis
from django.conf import settings

import tags

HOUR = 3600
URL = os.environ["CACHE_URL"]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}},
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}},
    INSTALLED_APPS=["cacheops"],
    CACHEOPS_REDIS=URL,
    CACHEOPS_INSIDEOUT=True,
    CACHEOPS={"blog.*": {"timeout": HOUR}},
)
django.setup()

from django.core.cache import cache
from django.db import models
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_page

connection = redis.from_url(URL)


class Author(models.Model):
    name = models.TextField()
    last_seen = models.DateTimeField(null=True)

    class Meta:
        app_label = "blog"


class Post(models.Model):
    author = models.ForeignKey(Author, models.CASCADE)
    title = models.TextField()
    is_public = models.BooleanField()

    class Meta:
        app_label = "blog"


def version(*names):
    return tags.version(connection.execute_command, names, HOUR)


def text(content):
    return HttpResponse(content, content_type="text/plain")


def cached(key, query):
    return text(cache.get_or_set(key, lambda: str(list(query)), HOUR))


def row(request, id):
    return cached(f"post:{id}", Post.objects.filter(id=id).values("title"))


def paged_list(request, id):
    return cached(f"list:{id}:{version('posts')}", Post.objects.order_by("id").values("title")[10 * id - 10 : 10 * id])


def join(request, id):
    query = Post.objects.filter(id=id).values("title", "author__name")
    return cached(f"join:{id}:{version(f'post:{id}', 'authors')}", query)


def hashed_query(request, id):
    query = Post.objects.filter(id__gte=id, title__icontains=request.GET.get("word", "")).values("title")
    digest = hashlib.sha256(repr(query.query.sql_with_params()).encode()).hexdigest()
    return cached(f"query:{digest}:{version('posts')}", query)


def whole_page(request, id):
    def render(request):
        return text(str(list(Post.objects.filter(id=id).values("title", "author__name"))))

    return cache_page(HOUR, key_prefix=version(f"post:{id}", "authors"))(render)(request)


def with_cacheops(request, id):
    queries = Post.objects.filter(id=id), Post.objects.filter(author=id, is_public=True), Post.objects.all()
    return text(str([list(query.values("title").cache()) for query in queries]))


VIEWS = row, paged_list, join, hashed_query, whole_page, with_cacheops
urlpatterns = [path(f"{view.__name__}/<int:id>", view) for view in VIEWS]
