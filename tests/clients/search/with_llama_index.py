"""llama-index's vector store."""

import sys

from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters, VectorStoreQuery
from llama_index.vector_stores.redis import RedisVectorStore


def embedding(number):
    return [1.0, float(number), *[0.0] * 1534]


def nearest(**options):
    return [node.text for node in store.query(VectorStoreQuery(embedding(2), similarity_top_k=2, **options)).nodes]


store = RedisVectorStore(redis_url=sys.argv[1], overwrite=True)
for number in range(4):
    source = {NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"file-{number}")}
    store.add([TextNode(text=f"text {number}", embedding=embedding(number), relationships=source)])
assert nearest() == ["text 2", "text 3"]
assert nearest(filters=MetadataFilters(filters=[MetadataFilter(key="doc_id", value="file-0")])) == ["text 0"]
store.delete("file-2")
assert nearest() == ["text 3", "text 1"]
store.delete_index()
assert not store.index_exists()
